import { ATTEMPT_TIMEOUT_MS, SLOW_AFTER_MS, STREAM_OPEN_TIMEOUT_MS } from "../limits.js";
import type { ReadConsistency } from "../options.js";
import type { Query } from "../wire.js";

/**
 * How a call can be retried:
 * - `read`, `stream` and `open` (a session) can be repeated;
 * - `sweep`, a deletion in several steps, is repeated only if the earlier attempts are known to have ended;
 * - `write` has a number in a session, so that it takes effect once however often it is sent;
 * - `unnumbered` is a write that isn't sent again once it may have arrived.
 */
export type CallKind = "open" | "read" | "stream" | "sweep" | "unnumbered" | "write";

/** A request, independent of the node that it is sent to. */
export interface Call {
  kind: CallKind;
  method: "DELETE" | "GET" | "HEAD" | "POST" | "PUT";
  path: string;
  query?: Query;
  headers?: Record<string, string>;
  body?: Buffer | undefined;
  /** The key whose partition serves the call. Without a key, any node does. */
  key?: Buffer;
  /** For a call without a key: the address of the preferred node. */
  node?: string | undefined;
  /** The partition of the job that a write changes. The session of the queue's partition isn't valid in another. */
  lane?: number;
  read?: ReadConsistency | undefined;
  /** Time for which nodes wait for an event, in all attempts together. It extends the deadline. */
  waitMs?: number;
}

export function changesData({ kind }: Call): boolean {
  return kind === "write" || kind === "unnumbered" || kind === "sweep";
}

export function needsLeader({ kind, read }: Call): boolean {
  return kind !== "sweep" && read !== "any" && read !== "session";
}

/** Returns the time that a node has to respond, if `restMs` are left until the deadline. */
export function attemptTimeoutMs(call: Call, restMs: number, waitMs: number, failedNodes: number): number {
  // A node that hangs must leave time for others.
  if (call.kind === "stream") return Math.min(restMs / 2, STREAM_OPEN_TIMEOUT_MS);
  if (call.key === undefined && call.node === undefined) return restMs;
  const longestMs = needsLeader(call) ? Infinity : SLOW_AFTER_MS * 2 ** failedNodes;
  return Math.min(restMs, Math.min(longestMs, ATTEMPT_TIMEOUT_MS) + waitMs);
}
