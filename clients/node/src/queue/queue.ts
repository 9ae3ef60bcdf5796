import { type Bytes, checkedCount, checkedList, checkedMs, refuseOptions } from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import { QUEUE_WAIT_MS, REASON_BYTES_MAX } from "../limits.js";
import type { Call } from "../net/call.js";
import type { Reply } from "../net/reply.js";
import type { ServiceOptions } from "../options.js";
import type { Scope } from "../scope.js";
import { count, flag, list, optional, text } from "../wire.js";
import { encodeJob, type Job, jobOf, type JobOptions, keepPayloads, type NewJob } from "./job.js";
import { type JobHandler, Worker, type WorkerOptions } from "./worker.js";

/** Options of {@link Queue.lease}. */
export interface LeaseOptions extends ServiceOptions {
  /** Maximum number of jobs, from 1 (the default) to 1,024. */
  jobsMax?: number | undefined;
  /** Duration of the leases, at most 12 hours. Default: that of the queue, which is 30 s unless configured. */
  visibilityMs?: number | undefined;
}

/** Options of {@link Queue.nack}. */
export interface NackOptions extends ServiceOptions {
  /** The reason, for people who look at dead jobs. The first 1,024 bytes are stored. */
  reason?: string | undefined;
  /** Delay of the retry. Default: 100, doubled with each failure. */
  delayMs?: number | undefined;
}

/** The number of jobs in each state. */
export interface QueueStats {
  /** Jobs that can be leased. */
  ready: number;
  /** Jobs that wait for earlier jobs of their group. */
  blocked: number;
  /** Leased jobs. */
  inflight: number;
  /** Jobs whose delay hasn't passed yet. */
  delayed: number;
  /** Dead jobs. */
  dlq: number;
  /** Age of the oldest ready job. Undefined if no job is ready. */
  oldestReadyMs: number | undefined;
}

const JOB_OPTIONS: (keyof JobOptions)[] = ["headers", "priority", "delayMs", "retriesMax", "idempotencyKey", "group"];

/**
 * A work queue. Delivery is at least once: a job comes back until it is acknowledged. The first job creates the queue;
 * until then, `lease`, `ready` and `stats` fail with a `NotFoundError`. `ack`, `nack` and `extend` fail with a
 * `LeaseLostError` if another worker may have the job, or the job no longer exists.
 */
export class Queue {
  /** The name of the queue. */
  readonly name: string;
  readonly #scope: Scope;

  /** @internal */
  constructor(scope: Scope, name: string) {
    if (typeof name !== "string" || !/^[\w.:-]{1,128}$/.test(name)) {
      throw new InvalidArgumentError("invalid queue name; use 1 to 128 ASCII letters, digits, `.`, `_`, `-` and `:`");
    }
    this.name = name;
    this.#scope = scope;
  }

  /** Returns a handle whose calls have these options by default, such as another namespace. */
  with(defaults: ServiceOptions): Queue {
    refuseOptions(defaults, JOB_OPTIONS, "set it for each job");
    refuseOptions(defaults, ["jobsMax", "visibilityMs"], "pass it to lease");
    return new Queue(this.#scope.with(defaults), this.name);
  }

  /** Adds a job, and returns its id. The job is added once, even if the request is retried. */
  async enqueue(payload: Bytes, options?: JobOptions & ServiceOptions): Promise<string> {
    const job = encodeJob({ ...options, payload });
    const reply = await this.#scope.with(options).post({ kind: "write", ...this.#route("enqueue") }, job);
    return reply.json((body) => text(body.job_id));
  }

  /** Adds up to 1,024 jobs, and returns their ids. Adds all or none; in a queue with lanes, those of each lane. */
  async enqueueMany(jobs: Iterable<NewJob>, options?: ServiceOptions): Promise<string[]> {
    refuseOptions(options, JOB_OPTIONS, "set it for each job");
    const checked = checkedList(jobs, 'jobs such as { payload: "text" }', (job) => job?.payload !== undefined);
    const batch = { jobs: checked.map(encodeJob) };
    if (batch.jobs.length === 0) return [];
    const reply = await this.#scope.with(options).post({ kind: "write", ...this.#route("enqueue/batch") }, batch);
    return reply.json((body) => list(body.jobs, batch.jobs.length).map((job) => text(job.job_id)));
  }

  /** Leases ready jobs, without waiting for any. After an `OutcomeUnknownError`, jobs return when their leases end. */
  async lease(options: LeaseOptions = {}): Promise<Job[]> {
    const { jobsMax = 1, visibilityMs } = options;
    const lease = {
      max_jobs: checkedCount("jobsMax", jobsMax),
      visibility_ms: visibilityMs === undefined ? undefined : checkedMs("visibilityMs", visibilityMs),
    };
    const reply = await this.#scope.with(options).post({ kind: "unnumbered", ...this.#route("lease") }, lease);
    return reply.json((body) => list(body.jobs).map(jobOf), keepPayloads);
  }

  /**
   * Waits until a job is ready, without leasing it. Returns false if there was none within `waitMs`, whose default and
   * maximum is 20,000. The wait is added to the deadline.
   */
  async ready(options: ServiceOptions & { waitMs?: number | undefined } = {}): Promise<boolean> {
    const waitMs = Math.min(checkedMs("waitMs", options.waitMs ?? QUEUE_WAIT_MS), QUEUE_WAIT_MS);
    const reply = await this.#get("ready", { read: "leader", waitMs }, options);
    return reply.json((body) => flag(body.ready));
  }

  /** Acknowledges a job: it is done, and is removed from the queue. */
  async ack(job: Job, options?: ServiceOptions): Promise<void> {
    await this.#settle("/v1/ack", job, {}, options);
  }

  /** Reports that a job has failed. The queue retries it later, unless it has failed too often. */
  async nack(job: Job, options: NackOptions = {}): Promise<void> {
    const { reason = "", delayMs } = options;
    const { read: length } = new TextEncoder().encodeInto(reason, new Uint8Array(REASON_BYTES_MAX));
    const delay_ms = delayMs === undefined ? undefined : checkedMs("delayMs", delayMs);
    await this.#settle("/v1/nack", job, { reason: reason.slice(0, length).toWellFormed(), delay_ms }, options);
  }

  /** Extends the lease of a job, so that it ends `visibilityMs` from now, at most 12 hours. */
  async extend(job: Job, visibilityMs: number, options?: ServiceOptions): Promise<void> {
    await this.#settle("/v1/extend", job, { visibility_ms: checkedMs("visibilityMs", visibilityMs) }, options);
  }

  /** Returns the number of jobs in each state. */
  async stats(options?: ServiceOptions): Promise<QueueStats> {
    return (await this.#get("stats", {}, options)).json((body) => ({
      ready: count(body.ready),
      blocked: count(body.blocked),
      inflight: count(body.inflight),
      delayed: count(body.delayed),
      dlq: count(body.dlq),
      oldestReadyMs: optional(body.oldest_ready_ms, count),
    }));
  }

  /** Starts a worker that calls `handler` for each job. */
  work(handler: JobHandler, options: WorkerOptions = {}): Worker {
    const { cluster, settings } = this.#scope.with(options);
    const { namespace, deadlineMs } = settings;
    // The caller's signal stops the worker gracefully, so it must not cancel the calls for running jobs.
    const queue = this.with({ namespace, deadlineMs, signal: cluster.closed });
    return new Worker(queue, handler, { ...options, signal: settings.signal }, cluster.closed);
  }

  #route(action: string): { path: string; key: Buffer } {
    return { path: `/v1/queues/${this.name}/${action}`, key: Buffer.from(this.name) };
  }

  #get(action: string, call: Partial<Call>, options: ServiceOptions | undefined): Promise<Reply> {
    return this.#scope.with(options).run({ kind: "read", method: "GET", ...this.#route(action), ...call });
  }

  async #settle(path: string, job: Job, fields: object, options: ServiceOptions | undefined): Promise<void> {
    // The id of a job begins with its partition.
    const call = { kind: "write", path, key: Buffer.from(this.name), lane: Number.parseInt(job.id, 10) } as const;
    const held = { job_id: job.id, lease_id: job.leaseId.toString(), ...fields };
    (await this.#scope.with(options).post(call, held)).json((body) => flag(body.success));
  }
}
