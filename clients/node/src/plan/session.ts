import { SESSION_WINDOW } from "../limits.js";

/**
 * The request numbers of one session. Invariants:
 * - each number is assigned once;
 * - the numbers in use are less than `SESSION_WINDOW` apart.
 */
export class Session {
  readonly name: string;
  #next = 1;
  /** In ascending order, because a set keeps the order of insertion. */
  readonly #inUse = new Set<number>();

  constructor(name: string) {
    this.name = name;
  }

  /** Assigns the next number. Returns undefined if the window is full. */
  claim(): number | undefined {
    const [oldest = this.#next] = this.#inUse;
    if (this.#next >= oldest + SESSION_WINDOW) return undefined;
    this.#inUse.add(this.#next);
    return this.#next++;
  }

  /** Releases the number of a write that is never sent again. */
  release(number: number): void {
    this.#inUse.delete(number);
  }
}
