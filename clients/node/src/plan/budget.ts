import { BUDGET_CALLS_PER_RETRY, BUDGET_MS_PER_RETRY, BUDGET_RETRIES_MAX } from "../limits.js";

const SAVED_MAX_MS = BUDGET_RETRIES_MAX * BUDGET_MS_PER_RETRY;

/** A token bucket that limits the load from retries. It counts a retry as the time that earns one. */
export class RetryBudget {
  #savedMs = SAVED_MAX_MS;
  #filledAt: number;

  constructor(now: number) {
    this.#filledAt = now;
  }

  /** Adds the share of a new call. */
  earn(): void {
    this.#save(BUDGET_MS_PER_RETRY / BUDGET_CALLS_PER_RETRY);
  }

  /** Returns the retries of a call that got a final response. */
  giveBack(retries: number): void {
    this.#save(retries * BUDGET_MS_PER_RETRY);
  }

  /** Takes a retry and returns 0, or returns the milliseconds until one is available. */
  take(now: number): number {
    this.#save(now - this.#filledAt);
    this.#filledAt = now;
    if (this.#savedMs < BUDGET_MS_PER_RETRY) return BUDGET_MS_PER_RETRY - this.#savedMs;
    this.#savedMs -= BUDGET_MS_PER_RETRY;
    return 0;
  }

  #save(ms: number): void {
    this.#savedMs = Math.min(this.#savedMs + ms, SAVED_MAX_MS);
  }
}
