import { UnavailableError } from "../errors.js";
import { REASONS_MAX } from "../limits.js";

/** Returns 16 random hexadecimal digits. Security doesn't depend on them, and `randomBytes` is slow. */
export function newRequestId(): string {
  const half = () => (Math.random() * 2 ** 32) >>> 0;
  return [half(), half()].map((bits) => bits.toString(16).padStart(8, "0")).join("");
}

/** The id that all requests of a call share, and the reasons why its latest attempts failed. */
export class AttemptLog {
  readonly requestId = newRequestId();
  readonly #reasons: string[] = [];

  note(address: string, reason: string): void {
    if (this.#reasons.push(`${address}: ${reason}`) > REASONS_MAX) this.#reasons.shift();
  }

  toString(): string {
    return [...new Set(this.#reasons)].join("; ") || "the deadline has passed";
  }

  unavailable(): UnavailableError {
    const remedy = "retry later; if no node responds, check the addresses and the CA";
    const message = `no node could execute the request before the deadline: ${this}; ${remedy}`;
    return new UnavailableError(message, { requestId: this.requestId });
  }
}
