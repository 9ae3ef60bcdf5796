// Interprets the responses of nodes.

import * as errors from "../errors.js";
import { type KeepSource, parseJson, type Unchecked } from "../json.js";
import type { Setback } from "../plan/retry-policy.js";
import type { HttpResponse } from "./transport.js";

/** The code of an error response without a code. */
const UNKNOWN = "unknown";

/** The description of a failed request (RFC 9457), or of a failed operation of a batch. */
export interface Problem {
  status: number;
  code: string;
  detail: string;
  requestId: string;
  retryable: boolean;
  partition: number | undefined;
  /** The address of the partition's leader, if another node leads. */
  leader: string | undefined;
  epoch: number | undefined;
}

/** Reads a problem leniently, because a proxy may have written the response. */
export function problemOf(fields: Unchecked, status: number, requestId: string): Problem {
  const text = (value: unknown) => (typeof value === "string" && value !== "" ? value : undefined);
  const number = (value: unknown) => (typeof value === "number" ? value : undefined);
  return {
    status,
    code: text(fields?.code) ?? UNKNOWN,
    detail: text(fields?.detail) ?? `status ${status}`,
    requestId: text(fields?.request_id) ?? requestId,
    retryable: fields?.retryable === true,
    partition: number(fields?.partition),
    leader: text(fields?.leader),
    epoch: number(fields?.epoch),
  };
}

/** Returns the message of a final problem. Only the problems of ClusterKit have their own advice. */
export function messageOf({ code, detail }: Problem): string {
  return code === UNKNOWN ? `${detail}; if this repeats, check the address, the token and the node's log` : detail;
}

/** Converts a final problem to an error. `current` is the version of the key, if the response has one. */
export function refusal(problem: Problem, current?: bigint): errors.ClusterKitError {
  const { status, code, requestId, retryable } = problem;
  const detail = messageOf(problem);
  const details = { code, requestId, current };
  switch (code) {
    case "exists":
      return new errors.AlreadyExistsError(detail, details);
    case "invalid_value":
      return new errors.InvalidArgumentError(detail, details);
    case "no_space":
      return new errors.NoSpaceError(detail, { ...details, retryable });
    case "not_a_number":
      return new errors.NotANumberError(detail, details);
    case "not_found_job":
    case "stale_lease":
      return new errors.LeaseLostError(detail, details);
    case "number_overflow":
      return new errors.NumberOverflowError(detail, details);
    case "permission_denied":
    case "tls_required":
    case "unauthenticated":
      return new errors.DeniedError(detail, details);
  }
  // The response to HEAD has no body, and so no code.
  if (code === UNKNOWN && [401, 403].includes(status)) return new errors.DeniedError(detail, details);
  if (code === "too_large" || [413, 414, 431].includes(status)) return new errors.TooLargeError(detail, details);
  if (status === 400) return new errors.InvalidArgumentError(detail, details);
  if (status === 404) return new errors.NotFoundError(detail, details);
  if (status === 412) return new errors.VersionMismatchError(detail, details);
  if (status >= 400) return new errors.RefusedError(detail, { ...details, retryable });
  return new errors.ProtocolError(`unexpected status ${status}`, { requestId });
}

/** A response of a node. */
export class Reply {
  readonly response: HttpResponse;
  readonly requestId: string;
  /** Undefined if the request succeeded. */
  readonly problem: Problem | undefined;

  constructor(response: HttpResponse, requestId: string) {
    this.response = response;
    this.requestId = requestId;
    if (response.status >= 200 && response.status < 300) return;
    try {
      this.problem = problemOf(JSON.parse(response.body.toString()), response.status, requestId);
    } catch {
      this.problem = problemOf({}, response.status, requestId);
    }
  }

  /** True if the key, queue, job or graph element doesn't exist. */
  get isMissing(): boolean {
    return this.response.status === 404;
  }

  /** True if a proxy or another server refused the request, or a node because of the host name. */
  get isForeignRefusal(): boolean {
    return this.response.status >= 400 && [UNKNOWN, "unknown_host"].includes(this.problem?.code ?? "");
  }

  /** Returns a header that is a whole number, with or without quotes. */
  integer(header: string): bigint | undefined {
    const digits = /^"?(\d+)"?$/.exec(String(this.response.headers[header]))?.[1];
    return digits === undefined ? undefined : BigInt(digits);
  }

  /** Returns why the request should be tried again. Undefined if the response is final. */
  setback(): Setback | undefined {
    if (this.problem === undefined) return undefined;
    const { status, code } = this.problem;
    if (status === 410) return { type: "session_expired" };
    if (status === 421 && code !== "unknown_host") return { type: "misdirected" };
    // Only an error code of ClusterKit proves that nothing was executed. A node that has stopped can't know.
    const isRefused = [408, 503].includes(status) && ![UNKNOWN, "node_stopped", "outcome_unknown"].includes(code);
    if (isRefused || status === 429) {
      const seconds = this.integer("retry-after");
      return { type: "failed", retryAfterMs: seconds === undefined ? undefined : Number(seconds) * 1_000 };
    }
    const maybeExecuted = status === 408 || (status >= 500 && code !== "no_space");
    return maybeExecuted ? { type: "failed", maybeExecuted } : undefined;
  }

  /** Returns the error of a final response. Undefined for a success, and for something that is missing. */
  error(): errors.ClusterKitError | undefined {
    if (this.problem === undefined) return undefined;
    if (!this.isMissing) return refusal(this.problem, this.integer("etag"));
    if (this.problem.code !== "not_found" || "ck-partition" in this.response.headers) return undefined;
    const fault = "the node doesn't know this request, so upgrade the node or use one that runs the service";
    return new errors.ProtocolError(fault, { requestId: this.requestId });
  }

  /** Returns the result of `read`, which throws if the response is malformed. Fails if something is missing. */
  decode<T>(read: (response: HttpResponse) => T): T {
    if (this.problem !== undefined) throw refusal(this.problem);
    try {
      return read(this.response);
    } catch (cause) {
      throw new errors.ProtocolError("a field is missing or malformed", { requestId: this.requestId, cause });
    }
  }

  /** Like {@link decode}, for the JSON body. */
  json<T>(read: (body: Unchecked) => T, keepSource?: KeepSource): T {
    return this.decode(({ body }) => read(parseJson(body.toString(), keepSource)));
  }
}
