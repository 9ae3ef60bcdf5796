import { type Bytes, checkedMs, toBuffer } from "../arguments.js";
import type { KeepSource, Unchecked } from "../json.js";
import { base64, count, optional, text, time } from "../wire.js";

/** Settings of a job to add. */
export interface JobOptions {
  /** Names and values for the worker, at most 64. */
  headers?: Readonly<Record<string, string>> | undefined;
  /** 0 (the default) to 9. Jobs with a higher priority are leased first. */
  priority?: number | undefined;
  /** Time until the job becomes ready, at most 366 days. */
  delayMs?: number | undefined;
  /** Maximum number of retries after failures. Default: that of the queue, which is 3 unless configured. */
  retriesMax?: number | undefined;
  /** For 24 hours, no other job with this key is added to the queue; the id of the first job is returned instead. */
  idempotencyKey?: string | undefined;
  /** Jobs of one group are leased one at a time, in the order in which they were added. */
  group?: string | undefined;
}

/** A job to add. */
export interface NewJob extends JobOptions {
  /** The payload: at most 1 MiB, together with the headers. */
  payload: Bytes;
}

/** A leased job. */
export interface Job {
  /** The id of the job. */
  readonly id: string;
  /** The payload, byte for byte as it was added. */
  readonly payload: Buffer;
  /** The headers that the job was added with. */
  readonly headers: Readonly<Record<string, string>>;
  /** The priority, from 0 to 9. */
  readonly priority: number;
  /** Number of times that the job was leased, including this time. */
  readonly tries: number;
  /** The fencing token: each further lease of the job has a higher one. */
  readonly leaseId: bigint;
  /** When the lease expires unless it is extended, by the clocks of the nodes. */
  readonly leasedUntil: Date;
  /** When the job was added, by the clocks of the nodes. */
  readonly enqueuedAt: Date;
}

export function encodeJob(job: NewJob): object {
  return {
    // The node stores the bytes either way, and returns them as JSON to other clients if they are JSON.
    payload_base64: toBuffer("payload", job.payload).toString("base64"),
    headers: job.headers,
    priority: job.priority,
    delay_ms: job.delayMs === undefined ? undefined : checkedMs("delayMs", job.delayMs),
    max_retries: job.retriesMax,
    idempotency_key: job.idempotencyKey,
    group: job.group,
  };
}

/** Keeps the JSON payloads in a list of leased jobs as text, because parsing would change their bytes. */
export const keepPayloads: KeepSource = (name, depth) => name === "payload" && depth === 3;

export function jobOf(fields: Unchecked): Job {
  return {
    id: text(fields.id),
    payload: optional(fields.payload_base64, base64) ?? Buffer.from(fields.payload ?? "null"),
    headers: { ...fields.headers },
    priority: count(fields.priority),
    tries: count(fields.tries),
    leaseId: BigInt(text(fields.lease_id)),
    leasedUntil: time(fields.leased_until_ms),
    enqueuedAt: time(fields.enqueued_at_ms),
  };
}
