import * as limits from "../limits.js";

/** An attempt that ended without a final response. */
export interface Setback {
  /** `redirected`: a response named the leader. `misdirected`: a node isn't the leader, and named no other. */
  type: "failed" | "leader_changed" | "misdirected" | "redirected" | "session_expired";
  maybeExecuted?: boolean;
  retryAfterMs?: number | undefined;
}

/** What a call does next. A number is a delay in milliseconds; such retries count against the retry budget. */
export type NextStep = "give_up" | "now" | number;

/** Full jitter: returns a delay up to a maximum that doubles with each backoff. `random` is from 0 to 1. */
export function backoffMs(earlier: number, random: number): number {
  return random * Math.min(limits.BACKOFF_FIRST_MS * 2 ** earlier, limits.BACKOFF_MAX_MS);
}

/**
 * The retry state of one call. Invariants:
 * - once an attempt was perhaps executed, only a final response makes the outcome of the call known;
 * - after such an attempt, a request that isn't repeatable is never sent again.
 */
export class RetryPolicy {
  /** True if an attempt was perhaps executed. */
  maybeExecuted = false;
  isRepeatable: boolean;
  #redirects = 0;
  #renewals = 0;
  #backoffs = 0;

  constructor(isRepeatable: boolean) {
    this.isRepeatable = isRepeatable;
  }

  /** True if a node that isn't the leader should name the leader instead of forwarding the request. */
  get wantsRedirects(): boolean {
    return this.#redirects <= limits.REDIRECTS_MAX;
  }

  next({ type, maybeExecuted = false, retryAfterMs = 0 }: Setback, random: number): NextStep {
    this.maybeExecuted ||= maybeExecuted;
    if (this.maybeExecuted && (!this.isRepeatable || type === "session_expired")) return "give_up";
    if (type === "misdirected") this.#redirects++;
    if (type === "redirected" && ++this.#redirects <= limits.REDIRECTS_MAX) return "now";
    if (type === "leader_changed" && ++this.#redirects <= limits.LEADER_CHANGES_MAX) return "now";
    if (type === "session_expired" && ++this.#renewals <= limits.RENEWALS_MAX) return "now";
    return Math.min(retryAfterMs, limits.RETRY_AFTER_MAX_MS) + backoffMs(this.#backoffs++, random);
  }
}
