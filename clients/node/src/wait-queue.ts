import { onAbort } from "./abort.js";

/** Hands out a scarce resource in the order of arrival. The signals of the waiters bound the queue. */
export class WaitQueue<T> {
  readonly #tryTake: () => T | undefined;
  readonly #waiters = new Set<(resource: T) => void>();

  /** @param tryTake Takes one unit of the resource, or returns undefined if there is none. */
  constructor(tryTake: () => T | undefined) {
    this.#tryTake = tryTake;
  }

  /** Waits for a unit of the resource. Rejects with the reason of `signal` if that is aborted first. */
  take(signal?: AbortSignal): Promise<T> {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const waiter = (resource: T) => {
        unsubscribe();
        resolve(resource);
      };
      const unsubscribe = onAbort(signal, () => {
        this.#waiters.delete(waiter);
        reject(signal?.reason);
      });
      this.#waiters.add(waiter);
      this.dispatch();
    });
  }

  /** Serves waiters while the resource lasts. Call this whenever a unit may have become free. */
  dispatch(): void {
    for (const waiter of this.#waiters) {
      const resource = this.#tryTake();
      if (resource === undefined) return;
      this.#waiters.delete(waiter);
      waiter(resource);
    }
  }
}

/** Limits the number of tasks that run at a time. */
export class Semaphore {
  #running = 0;
  readonly #queue: WaitQueue<number>;

  constructor(runningMax: number) {
    this.#queue = new WaitQueue(() => (this.#running < runningMax ? ++this.#running : undefined));
  }

  get isIdle(): boolean {
    return this.#running === 0;
  }

  /** Runs `task` when it is its turn. `signal` only ends the wait. */
  async run<T>(task: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    await this.#queue.take(signal);
    try {
      return await task();
    } finally {
      this.#running--;
      this.#queue.dispatch();
    }
  }
}
