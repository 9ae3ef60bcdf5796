/** The kinds of errors that all ClusterKit clients share. Each kind has a subclass of {@link ClusterKitError}. */
export type ErrorKind =
  | "already_exists"
  | "denied"
  | "invalid_argument"
  | "lease_lost"
  | "no_space"
  | "not_a_number"
  | "not_found"
  | "number_overflow"
  | "outcome_unknown"
  | "overloaded"
  | "protocol"
  | "refused"
  | "too_large"
  | "unavailable"
  | "version_mismatch";

/** The optional fields of an error. The error classes describe them. */
export interface ErrorDetails {
  code?: string | undefined;
  requestId?: string | undefined;
  retryable?: boolean | undefined;
  current?: bigint | undefined;
  retryAfterMs?: number | undefined;
  cause?: unknown;
}

/** The base class of all errors of this package. */
export abstract class ClusterKitError extends Error {
  /** The kind of the error, for a `switch`. */
  readonly kind: ErrorKind;
  /** The error code of the HTTP API, such as `stale_lease`. Equal to `kind` if no response had a final code. */
  readonly code: string;
  /** The id of the call in the logs of the nodes. Undefined if no request was made. */
  readonly requestId: string | undefined;
  /** True if the same call may succeed later. Check `maybeApplied` before you repeat a write. */
  readonly retryable: boolean;
  /** True if a write may have taken effect, or may still do so. */
  readonly maybeApplied: boolean;

  protected constructor(kind: ErrorKind, message: string, details: ErrorDetails = {}) {
    super(message, details.cause === undefined ? {} : { cause: details.cause });
    this.name = new.target.name;
    this.kind = kind;
    this.code = details.code ?? kind;
    this.requestId = details.requestId;
    this.retryable = details.retryable ?? false;
    this.maybeApplied = kind === "outcome_unknown" || kind === "protocol";
  }
}

/** The write may or may not have taken effect, and may still do so. Read the data before you write again. */
export class OutcomeUnknownError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("outcome_unknown", message, { ...details, retryable: true });
  }
}

/** No node could execute the call before the deadline. Nothing has changed. Retry later. */
export class UnavailableError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("unavailable", message, { ...details, retryable: true });
  }
}

/** The nodes or this client had too many requests until the deadline. Nothing has changed. Retry later. */
export class OverloadedError extends ClusterKitError {
  /** The delay that the node asked for, if any. */
  readonly retryAfterMs: number | undefined;

  constructor(message: string, details?: ErrorDetails) {
    super("overloaded", message, { ...details, retryable: true });
    this.retryAfterMs = details?.retryAfterMs;
  }
}

/** The key or graph element has another version, or the key doesn't exist. Read it and decide again. */
export class VersionMismatchError extends ClusterKitError {
  /** The current version of the key. Undefined if the key doesn't exist, and for graph elements. */
  readonly current: bigint | undefined;

  constructor(message: string, details?: ErrorDetails) {
    super("version_mismatch", message, details);
    this.current = details?.current;
  }
}

/** The key or graph element should be missing, but exists. Read it and decide again. */
export class AlreadyExistsError extends ClusterKitError {
  /** The current version of the key. Undefined for graph elements. */
  readonly current: bigint | undefined;

  constructor(message: string, details?: ErrorDetails) {
    super("already_exists", message, details);
    this.current = details?.current;
  }
}

/** The queue, node or edge doesn't exist. Create it first; a queue is created by its first job. */
export class NotFoundError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("not_found", message, details);
  }
}

/** This client no longer has the lease. Stop processing the job, because another worker may have it. */
export class LeaseLostError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("lease_lost", message, details);
  }
}

/** The value isn't a 64-bit integer in decimal digits. Replace the value first. */
export class NotANumberError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("not_a_number", message, details);
  }
}

/** The result would be outside the range of 64-bit integers. Nothing has changed. */
export class NumberOverflowError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("number_overflow", message, details);
  }
}

/** The token is missing, invalid or lacks a permission, or the connection needs TLS. */
export class DeniedError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("denied", message, details);
  }
}

/** An argument is invalid, or the client is closed (code `client_closed`). Nothing has changed. */
export class InvalidArgumentError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("invalid_argument", message, { code: "invalid_value", ...details });
  }
}

/** A key, value, job or batch exceeds its limit. Nothing has changed. */
export class TooLargeError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("too_large", message, details);
  }
}

/** The disks of some nodes are nearly full. Delete data, which still works, or free space on the disks. */
export class NoSpaceError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("no_space", message, details);
  }
}

/** The cluster refused the call for another reason, which `code` names. Nothing has changed. */
export class RefusedError extends ClusterKitError {
  constructor(message: string, details?: ErrorDetails) {
    super("refused", message, details);
  }
}

/** The response isn't that of a compatible ClusterKit node. A write may have taken effect. */
export class ProtocolError extends ClusterKitError {
  constructor(fault: string, details?: ErrorDetails) {
    const remedy = "check that the address belongs to a compatible ClusterKit node";
    super("protocol", `invalid response: ${fault}; ${remedy}`, details);
  }
}
