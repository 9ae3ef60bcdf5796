import { BREAKER_FAILURES_MAX, BREAKER_OPEN_FIRST_MS, BREAKER_OPEN_MAX_MS } from "../limits.js";

/** Blocks requests to a node after repeated failures. After a while, single requests probe the node. */
export class CircuitBreaker {
  #failures = 0;
  /** Duration of the current block; 0 while the breaker is closed. */
  #openMs = 0;
  #openUntil = 0;
  #isProbing = false;

  admits(now: number): boolean {
    return this.#openMs === 0 || now >= this.#openUntil;
  }

  /** Notes a request. If it is a probe, it blocks others; if it never ends, another probe follows. */
  sent(now: number): void {
    if (this.#openMs === 0 || now < this.#openUntil) return;
    this.#openUntil = now + this.#openMs;
    this.#isProbing = true;
  }

  answered(): void {
    this.#failures = 0;
    this.#openMs = 0;
  }

  failed(now: number): void {
    if (++this.#failures < BREAKER_FAILURES_MAX) return;
    // Requests that fail together count once.
    const factor = this.#isProbing ? 2 : 1;
    this.#isProbing = false;
    this.#openMs = Math.min(this.#openMs * factor || BREAKER_OPEN_FIRST_MS, BREAKER_OPEN_MAX_MS);
    this.#openUntil = now + this.#openMs;
  }
}
