import { RetryBudget } from "../plan/budget.js";
import { WaitQueue } from "../wait-queue.js";

/** The retry budget that all calls of a client share. Delays retries while it is empty. */
export class SharedBudget {
  readonly #budget = new RetryBudget(performance.now());
  readonly #waiters = new WaitQueue(() => this.#tryTake());
  #refill: NodeJS.Timeout | undefined;

  earn(): void {
    this.#budget.earn();
    this.#waiters.dispatch();
  }

  async take(signal: AbortSignal): Promise<void> {
    await this.#waiters.take(signal);
  }

  giveBack(retries: number): void {
    this.#budget.giveBack(retries);
    this.#waiters.dispatch();
  }

  #tryTake(): true | undefined {
    const missingMs = this.#budget.take(performance.now());
    if (missingMs === 0) return true;
    clearTimeout(this.#refill);
    this.#refill = setTimeout(() => this.#waiters.dispatch(), Math.ceil(missingMs)).unref();
    return undefined;
  }
}
