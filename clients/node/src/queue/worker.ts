import { inspect, types } from "node:util";
import { sleep, withAbort } from "../abort.js";
import { checkedCount, checkedMs } from "../arguments.js";
import { ClusterKitError, InvalidArgumentError, LeaseLostError, NotFoundError } from "../errors.js";
import {
  JOB_DELAY_MAX_MS,
  LEASE_JOBS_MAX,
  REASON_CAUSES_MAX,
  TIMER_MAX_MS,
  VISIBILITY_DEFAULT_MS,
  WORKER_PAUSE_MS,
} from "../limits.js";
import type { ServiceOptions } from "../options.js";
import { WaitQueue } from "../wait-queue.js";
import type { Job } from "./job.js";
import type { NackOptions, Queue } from "./queue.js";

/**
 * Processes a job. If it returns, the job is acknowledged; if it throws, the queue retries the job later. A job can be
 * delivered more than once, so the handler must be idempotent. Returning a generator fails the job and the worker.
 *
 * `signal` is aborted if the lease is lost or runs out, or the client is closed. The handler should then end soon: its
 * result is ignored, and it counts against the concurrency until it ends.
 */
export type JobHandler = (job: Job, context: { signal: AbortSignal }) => unknown;

/** Options of {@link Queue.work}. Aborting `signal` has the effect of {@link Worker.stop}. */
export interface WorkerOptions extends ServiceOptions {
  /** Maximum number of jobs that are processed at a time. Default: 1. */
  concurrency?: number | undefined;
  /** Duration of a lease, which is extended after each third. After a crash, jobs wait this long. Default: 30,000. */
  visibilityMs?: number | undefined;
  /** Called for each error that the worker survives: of a handler, a lease or a call. It must not throw. */
  onError?: ((error: unknown, job: Job | undefined) => void) | undefined;
}

/** Throw this in a handler to choose when the job is retried. It counts as a failure of the job. */
export class RetryJobError extends Error {
  override readonly name = "RetryJobError";
  /** Delay of the retry. A delay of over 366 days counts as 366 days. */
  readonly delayMs: number;

  constructor(message: string, options: { delayMs: number; cause?: unknown }) {
    super(message, options);
    this.delayMs = Math.min(checkedMs("delayMs", options.delayMs), JOB_DELAY_MAX_MS);
  }
}

/** Leases as many jobs as it can run, extends their leases, and reports the results. Retries temporary errors. */
export class Worker implements AsyncDisposable {
  /**
   * Settles when the worker has stopped and all handlers have ended. It rejects after an error for which a retry
   * doesn't help, such as a revoked token; like any unhandled rejection, that ends the process unless you handle it.
   */
  readonly finished: Promise<void>;
  readonly #queue: Queue;
  readonly #handler: JobHandler;
  readonly #concurrency: number;
  readonly #visibilityMs: number;
  readonly #onError: WorkerOptions["onError"];
  readonly #closed: AbortSignal;
  readonly #stopping = new AbortController();
  readonly #running = new Set<Promise<void>>();
  /** Yields the number of further jobs that can run, once there is room for one. */
  readonly #room = new WaitQueue(() => this.#concurrency - this.#running.size || undefined);
  #invalidHandler: InvalidArgumentError | undefined;

  /** @internal */
  constructor(queue: Queue, handler: JobHandler, options: WorkerOptions, closed: AbortSignal) {
    if (typeof handler !== "function") {
      throw new InvalidArgumentError("the handler isn't a function; call work(handler, options)");
    }
    this.#queue = queue;
    this.#handler = handler;
    this.#concurrency = checkedCount("concurrency", options.concurrency ?? 1);
    this.#visibilityMs = checkedMs("visibilityMs", options.visibilityMs ?? VISIBILITY_DEFAULT_MS, TIMER_MAX_MS);
    this.#onError = options.onError;
    this.#closed = closed;
    const stops = [this.#stopping.signal, options.signal, closed];
    this.finished = withAbort(stops, ({ signal }) => this.#run(signal)).finally(async () => {
      await Promise.all(this.#running);
      if (this.#invalidHandler !== undefined) throw this.#invalidHandler;
    });
  }

  /** Leases no more jobs, and waits for the running ones. Returns {@link finished}, so a handler must not await it. */
  stop(): Promise<void> {
    this.#stopping.abort();
    return this.finished;
  }

  /** Stops the worker at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #run(stop: AbortSignal): Promise<void> {
    let mayBeReady = true;
    while (!stop.aborted) {
      try {
        const room = await this.#room.take(stop);
        if (stop.aborted) return;
        mayBeReady = mayBeReady ? await this.#lease(room) : await this.#queue.ready({ signal: stop });
      } catch (error) {
        if (stop.aborted) return;
        // A queue doesn't exist before its first job, and `ready` waits for that. A proxy may respond at once.
        mayBeReady = !(error instanceof NotFoundError);
        if (mayBeReady) {
          if (!isRetryable(error)) throw error;
          this.#onError?.(error, undefined);
        }
        await sleep(WORKER_PAUSE_MS, stop);
      }
    }
  }

  /** Starts jobs, and returns true if there were any. Stopping doesn't cancel this, because it would strand jobs. */
  async #lease(room: number): Promise<boolean> {
    const leasedAt = performance.now();
    const jobs = await this.#queue.lease({ jobsMax: Math.min(room, LEASE_JOBS_MAX), visibilityMs: this.#visibilityMs });
    for (const job of jobs) {
      const running = withAbort([this.#closed], (lease) => this.#process(job, leasedAt, lease)).finally(() => {
        this.#running.delete(running);
        this.#room.dispatch();
      });
      this.#running.add(running);
    }
    return jobs.length > 0;
  }

  async #process(job: Job, leasedAt: number, lease: AbortController): Promise<void> {
    const handled = new AbortController();
    const holding = this.#hold(job, leasedAt, handled.signal).catch((lost) => lease.abort(lost));
    let failure: NackOptions | undefined;
    try {
      if (types.isGeneratorObject(await this.#handler(job, { signal: lease.signal }))) {
        this.#invalidHandler = new InvalidArgumentError(
          "the handler returned a generator, whose body would never run; use an async function",
        );
        this.#stopping.abort();
        throw this.#invalidHandler;
      }
    } catch (error) {
      if (!lease.signal.aborted) this.#onError?.(error, job);
      failure = { reason: reasonOf(error), delayMs: error instanceof RetryJobError ? error.delayMs : undefined };
    }
    handled.abort();
    await holding;
    if (lease.signal.aborted) this.#onError?.(lease.signal.reason, job);
    else await this.#report(job, failure);
  }

  /** Extends the lease until the job is handled. Throws a `LeaseLostError` if the lease is lost or runs out. */
  async #hold(job: Job, leasedAt: number, handled: AbortSignal): Promise<void> {
    const visibilityMs = this.#visibilityMs;
    let expiresAt = leasedAt + visibilityMs;
    let extendAt = leasedAt + visibilityMs / 3;
    for (;;) {
      await sleep(Math.min(extendAt, expiresAt) - performance.now(), handled);
      if (handled.aborted || this.#closed.aborted) return;
      const askedAt = performance.now();
      if (askedAt >= expiresAt) throw new LeaseLostError(`the lease of job ${job.id} has run out; stop processing it`);
      try {
        await this.#queue.extend(job, visibilityMs, { signal: handled, deadlineMs: expiresAt - askedAt });
        expiresAt = askedAt + visibilityMs;
        extendAt = askedAt + visibilityMs / 3;
      } catch (error) {
        if (error instanceof LeaseLostError) throw error;
        if (!handled.aborted) this.#onError?.(error, job);
        extendAt = performance.now() + WORKER_PAUSE_MS;
      }
    }
  }

  /** Reports the handler's result. Retries for the duration of a lease; after that, another worker may have the job. */
  async #report(job: Job, failure: NackOptions | undefined): Promise<void> {
    const until = performance.now() + this.#visibilityMs;
    do {
      try {
        return await (failure === undefined ? this.#queue.ack(job) : this.#queue.nack(job, failure));
      } catch (error) {
        this.#onError?.(error, job);
        if (!isRetryable(error)) return;
        await sleep(WORKER_PAUSE_MS, this.#closed);
      }
    } while (performance.now() < until);
  }
}

/** Returns the reason that is stored with a failed job. It includes causes, as `fetch` says only "fetch failed". */
function reasonOf(error: unknown, causesLeft = REASON_CAUSES_MAX): string {
  if (!(error instanceof Error)) return textOf(error);
  const message = textOf(error.message ?? "");
  const inner: unknown = error instanceof AggregateError ? error.errors[0] : error.cause;
  // A cause of another type, such as a request, may contain secrets.
  const cause = inner instanceof Error && causesLeft > 0 ? reasonOf(inner, causesLeft - 1) : "";
  if (message.includes(cause)) return message || textOf(error.name);
  return message === "" ? cause : `${message}: ${cause}`;
}

function textOf(value: unknown): string {
  return typeof value === "string" ? value : inspect(value);
}

function isRetryable(error: unknown): boolean {
  return error instanceof ClusterKitError && error.retryable;
}
