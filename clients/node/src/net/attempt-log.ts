import { OutcomeUnknownError, UnavailableError } from "../errors.js";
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
    return listed(this.#reasons);
  }

  outcomeUnknown({ isSweep, cause }: { isSweep: boolean; cause?: unknown }): OutcomeUnknownError {
    // The advice of the nodes is to retry, which could apply the write twice.
    const reasons = listed(this.#reasons.map((reason) => reason.split("; ")[0]!));
    const remedy = isSweep
      ? "the deletion may be incomplete or still under way, so repeat it (if a disk is full, free space first), and use a new prefix or name for new data"
      : "read the data before you write again";
    const message = `the write may or may not have taken effect: ${reasons}; ${remedy}`;
    return new OutcomeUnknownError(message, { requestId: this.requestId, cause });
  }

  unavailable(): UnavailableError {
    const remedy = "if the cause is temporary, retry later; if no node responds, check the addresses and the CA";
    const message = `no node could execute the request before the deadline: ${this}; ${remedy}`;
    return new UnavailableError(message, { requestId: this.requestId });
  }
}

function listed(reasons: string[]): string {
  return [...new Set(reasons)].join("; ") || "the deadline has passed";
}
