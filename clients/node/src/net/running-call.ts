import { sleep, TIMED_OUT, withAbort } from "../abort.js";
import { AlreadyExistsError, OverloadedError } from "../errors.js";
import { NODE_TIMEOUT_MAX_MS, SLOW_AFTER_MS, SLOW_CHECK_INTERVAL_MS } from "../limits.js";
import { type Choice, choose } from "../plan/choice.js";
import { RetryPolicy, type Setback } from "../plan/retry-policy.js";
import { formatDuration, type Query, text, withQuery } from "../wire.js";
import { AttemptLog } from "./attempt-log.js";
import { attemptTimeoutMs, type Call, changesData, needsLeader } from "./call.js";
import type { Cluster } from "./cluster.js";
import type { EventStream } from "./event-stream.js";
import { type Problem, Reply } from "./reply.js";
import type { RequestNumber, SessionPool } from "./session-pool.js";
import type { HttpFailure, HttpRequest, HttpResponse } from "./transport.js";

/** The reason of an attempt that is cancelled because its node is dead or no longer leads. */
const SUPERSEDED = new Error("the node is no longer the leader, or is dead");

/** A call with its state across all attempts. */
export class RunningCall {
  readonly #cluster: Cluster;
  readonly #call: Call;
  readonly #deadline: number;
  readonly #started = performance.now();
  /** Aborted at the deadline, by the caller, or when the client is closed. */
  readonly #signal: AbortSignal;
  readonly #partition: number | undefined;
  /** Undefined unless the call is a numbered write. */
  readonly #sessions: SessionPool | undefined;
  readonly #policy: RetryPolicy;
  readonly #log = new AttemptLog();
  /** Addresses that further attempts avoid. */
  readonly #failed = new Set<string>();
  #number: RequestNumber | undefined;
  /** Number of retries taken from the budget. */
  #retries = 0;
  /** The leader that the latest response has named. */
  #namedLeader: string | undefined;
  /** True if the latest response came from a node that knows an older epoch than this client. */
  #isAhead = false;
  /** Set if the latest attempt failed because of too many requests. */
  #overload: { retryAfterMs?: number | undefined } | undefined;

  constructor(cluster: Cluster, call: Call, deadline: number, signal: AbortSignal) {
    this.#cluster = cluster;
    this.#call = call;
    this.#deadline = deadline;
    this.#signal = signal;
    const partition = call.key && cluster.routes.topology?.partitionOf(call.key);
    const isNumbered = call.kind === "write" && partition !== undefined && partition === (call.lane ?? partition);
    this.#partition = partition;
    this.#sessions = isNumbered ? cluster.routes.sessions(partition) : undefined;
    this.#policy = new RetryPolicy(isNumbered || (call.kind !== "write" && call.kind !== "unnumbered"));
  }

  /** Returns a response that is a success, or says that something is missing. Throws otherwise. */
  async run(): Promise<Reply> {
    const { budget } = this.#cluster;
    budget.earn();
    let reply: Reply | undefined;
    try {
      reply = await this.#retry();
    } catch (error) {
      if (error !== this.#signal.reason && !this.#isOutcomeUnknown) throw error;
    } finally {
      this.#releaseNumber();
    }
    if (reply === undefined) throw this.#failure();
    budget.giveBack(this.#retries);
    const error = reply.error();
    if (error === undefined) return reply;
    const mustBeAbsent = this.#call.headers?.["if-none-match"] !== undefined;
    throw mustBeAbsent && error.kind === "version_mismatch" ? new AlreadyExistsError(error.message, error) : error;
  }

  get #restMs(): number {
    return Math.max(this.#deadline - performance.now(), 0);
  }

  get #remainingWaitMs(): number {
    return Math.max(Math.ceil(this.#started + (this.#call.waitMs ?? 0) - performance.now()), 0);
  }

  get #isOutcomeUnknown(): boolean {
    return changesData(this.#call) && this.#policy.maybeExecuted;
  }

  /** Makes attempts until there is a final response. Returns undefined if the call is given up. */
  async #retry(): Promise<Reply | undefined> {
    while (!this.#signal.aborted) {
      this.#number ??= await this.#sessions?.claim(() => this.#openSession(), this.#signal);
      const result = await withAbort([this.#signal], (controller) => this.#attempt(controller));
      if (result instanceof Reply) return result;
      if (result.type === "session_expired") this.#releaseNumber({ isExpired: true });
      // The attempt may still be under way, and would delete keys that are written after a retry has succeeded.
      if (this.#call.kind === "sweep" && result.maybeExecuted) this.#policy.isRepeatable = false;
      const step = this.#policy.next(result, Math.random());
      if (step === "now") continue;
      if (step === "give_up" || step >= this.#restMs) break;
      await sleep(step, this.#signal);
      await this.#cluster.budget.take(this.#signal);
      this.#retries++;
    }
    return undefined;
  }

  /** Returns the error of a call that ended without a final response. */
  #failure(): unknown {
    const { requestId } = this.#log;
    const isCancelled = this.#signal.aborted && this.#signal.reason !== TIMED_OUT;
    const cause: unknown = isCancelled ? this.#signal.reason : undefined;
    if (this.#isOutcomeUnknown) return this.#log.outcomeUnknown({ isSweep: this.#call.kind === "sweep", cause });
    if (isCancelled) return cause;
    if (this.#overload === undefined) return this.#log.unavailable();
    return new OverloadedError(`too many requests: ${this.#log}; retry later`, { ...this.#overload, requestId });
  }

  async #openSession(): Promise<string> {
    const key = this.#call.key!;
    const open: Call = { kind: "open", method: "POST", path: "/v1/kv/sessions", query: { key }, key };
    const reply = await new RunningCall(this.#cluster, open, this.#deadline, this.#signal).run();
    return reply.json((body) => text(/^[!-~]+$/.exec(text(body.session))?.[0]));
  }

  #releaseNumber(options?: { isExpired: boolean }): void {
    if (this.#number !== undefined) this.#sessions?.release(this.#number, options);
    this.#number = undefined;
  }

  #isUsable(address: string): boolean {
    return !this.#failed.has(address) && this.#isAdmitted(address);
  }

  #isAdmitted(address: string): boolean {
    const { routes, transport } = this.#cluster;
    return transport.mayAsk(address) && routes.admits(address);
  }

  #choose(): Choice {
    const candidates = this.#cluster.routes.candidates(this.#partition, needsLeader(this.#call));
    if (this.#call.node !== undefined) candidates.replicas = [this.#call.node];
    candidates.leader = this.#namedLeader ?? candidates.leader;
    this.#namedLeader = undefined;
    const isUntried = (address: string) => !this.#failed.has(address) && this.#cluster.transport.mayAsk(address);
    return choose(candidates, [this.#isUsable.bind(this), this.#isAdmitted.bind(this), isUntried], Math.random());
  }

  /** Sends one request to one node, and cancels it if the topology shows that the node won't respond. */
  async #attempt(controller: AbortController): Promise<Reply | Setback> {
    const { routes } = this.#cluster;
    const { signal } = controller;
    const choice = this.#choose();
    const { address, isLeader } = choice;
    let hasBegun = false;
    const cancelIfSuperseded = () => {
      const isReplaced = isLeader && (routes.leader(this.#partition) ?? address) !== address;
      const mayCancel = this.#policy.isRepeatable || !hasBegun;
      if (mayCancel && (isReplaced || routes.isDead(address))) controller.abort(SUPERSEDED);
    };
    const wasAdmitted = routes.admits(address);
    const send = async () => {
      if (wasAdmitted && !routes.admits(address)) return undefined;
      hasBegun = true;
      return this.#send(choice, signal);
    };
    // A request that waits for an event causes no load and would block others, so it needs no permit.
    const needsPermit = !this.#call.waitMs && this.#call.kind !== "stream";
    routes.listeners.add(cancelIfSuperseded);
    this.#overload = undefined;
    try {
      const result = await (needsPermit ? routes.peer(address).permits.run(send, signal) : send());
      if (result === undefined) return { type: "redirected" };
      if ("failure" in result) return this.#handleFailure(address, result, signal);
      // A proxy or another server lacks the route. Only a node can know that a key doesn't exist.
      if (result.status === 404 && !("ck-topology" in result.headers)) {
        return this.#handleFailure(address, { failure: "the server isn't a ClusterKit node", wasSent: false }, signal);
      }
      return this.#handleResponse(address, result);
    } catch (error) {
      if (hasBegun) throw error;
      if (error === TIMED_OUT) this.#overload = {};
      return this.#handleFailure(address, { failure: "all requestsPerNodeMax were in use", wasSent: false }, signal);
    } finally {
      routes.listeners.delete(cancelIfSuperseded);
    }
  }

  async #send({ address, isLeader }: Choice, signal: AbortSignal): Promise<HttpResponse | HttpFailure> {
    const { routes, transport, follower } = this.#cluster;
    const refresh = () => {
      follower.refresh();
      slowTimer = setTimeout(refresh, SLOW_CHECK_INTERVAL_MS);
    };
    let slowTimer = setTimeout(refresh, SLOW_AFTER_MS + this.#remainingWaitMs);
    routes.peer(address).breaker.sent(performance.now());
    try {
      const result = await transport.send(address, this.#request(isLeader), signal);
      if ("events" in result) this.#reportNodeDeath(result.events, address);
      return result;
    } finally {
      clearTimeout(slowTimer);
    }
  }

  /** A node that is already shown as dead was the last choice, so a watch would only connect to that node again. */
  #reportNodeDeath(stream: EventStream, address: string): void {
    const { routes } = this.#cluster;
    let wasDead = routes.isDead(address);
    const listener = () => {
      if (routes.isDead(address) && !wasDead) stream.nodeDied();
      wasDead = routes.isDead(address);
    };
    routes.listeners.add(listener);
    stream.onEnd(() => routes.listeners.delete(listener));
  }

  #request(isLeader: boolean): HttpRequest {
    const { kind, method, path, body } = this.#call;
    const waitMs = this.#remainingWaitMs;
    const timeoutMs = attemptTimeoutMs(this.#call, this.#restMs, waitMs, this.#failed.size);
    const query = { ...this.#call.query, ...this.#readQuery() };
    if (kind !== "open" && kind !== "stream") {
      // The node gives up a little earlier than this client, so that it can report the reason.
      query["timeout"] = `${Math.min(Math.max(Math.floor((timeoutMs * 7) / 8), 1), NODE_TIMEOUT_MAX_MS)}ms`;
    }
    if (waitMs > 0) query["wait"] = formatDuration(waitMs);
    const headers: Record<string, string> = { ...this.#call.headers, "x-request-id": this.#log.requestId };
    // Without `ck-route`, a new leader that doesn't know its role yet holds the request until it does.
    if (isLeader && !this.#isAhead && this.#policy.wantsRedirects) headers["ck-route"] = "direct";
    this.#isAhead = false;
    if (this.#number !== undefined) headers["ck-request"] = `${this.#number.session.name}.${this.#number.number}`;
    return { method, path: withQuery(path, query), headers, body, timeoutMs, isStream: kind === "stream" };
  }

  #readQuery(): Query {
    const { read = "linearizable" } = this.#call;
    if (read !== "session") return read === "linearizable" ? {} : { read };
    // An index belongs to one partition, so a session read of several is linearizable instead.
    return this.#partition === undefined ? {} : { read, min_index: this.#cluster.routes.index(this.#partition) };
  }

  #handleFailure(address: string, { failure, wasSent }: HttpFailure, signal: AbortSignal): Setback {
    const isSuperseded = signal.reason === SUPERSEDED;
    this.#log.note(address, isSuperseded ? SUPERSEDED.message : failure);
    this.#failed.add(address);
    const isLate = signal.reason === TIMED_OUT && this.#overload === undefined;
    if (isLate || !signal.aborted) this.#cluster.routes.peer(address).breaker.failed(performance.now());
    // Also after a cancellation: a program with short timeouts of its own would keep using a node that hangs.
    if (isLate || !this.#signal.aborted || !this.#call.waitMs) this.#cluster.follower.refresh();
    return { type: isSuperseded ? "leader_changed" : "failed", maybeExecuted: wasSent };
  }

  #handleResponse(address: string, response: HttpResponse): Reply | Setback {
    const { routes, follower } = this.#cluster;
    const reply = new Reply(response, this.#log.requestId);
    const named = reply.integer("ck-partition");
    const partition = named === undefined ? this.#partition : Number(named);
    routes.peer(address).breaker.answered();
    if (routes.isBehind(reply.integer("ck-topology"), partition, reply.integer("ck-epoch"))) follower.refresh();

    const setback = reply.setback() ?? this.#inconclusive(reply);
    if (setback === undefined || reply.problem === undefined) {
      if (partition !== undefined) routes.noteIndex(partition, reply.integer("ck-index") ?? 0n);
      return reply;
    }
    const { status, code, detail } = reply.problem;
    this.#log.note(address, detail);
    // The partition would repeat these responses for the same number. After an attempt with an unknown outcome, only
    // that number keeps the write from taking effect twice.
    if ((code === "rate_limited" || code === "too_busy") && !this.#policy.maybeExecuted) this.#releaseNumber();
    if (setback.type === "misdirected") return this.#followRedirect(address, reply.problem);
    if (status === 429) {
      this.#overload = { retryAfterMs: setback.retryAfterMs };
    } else if (setback.retryAfterMs !== undefined) {
      // The delay only applies to the node that asked for it.
      this.#failed.add(address);
      if (routes.addresses.some((other) => this.#isUsable(other))) setback.retryAfterMs = undefined;
    }
    // A deletion in several steps may have deleted some keys before it was refused.
    if (this.#call.kind === "sweep") this.#policy.maybeExecuted = true;
    return setback;
  }

  /** Returns a setback for a refusal that says nothing about earlier attempts, or earlier steps of a deletion. */
  #inconclusive(reply: Reply): Setback | undefined {
    const { maybeExecuted } = this.#policy;
    const kind = reply.error()?.kind;
    const isFull = kind === "no_space" && (maybeExecuted || this.#call.kind === "sweep");
    const isTurnedAway = kind === "denied" || (reply.isForeignRefusal && !["read", "stream"].includes(this.#call.kind));
    return isFull || (isTurnedAway && maybeExecuted) ? { type: "failed", maybeExecuted: true } : undefined;
  }

  #followRedirect(address: string, { partition = this.#partition, leader, epoch }: Problem): Setback {
    const { routes, follower } = this.#cluster;
    const hasEpoch = partition !== undefined && epoch !== undefined;
    follower.refresh();
    this.#isAhead = hasEpoch && epoch < (routes.epoch(partition) ?? 0);
    if (this.#isAhead) return { type: "redirected" };
    this.#failed.add(address);
    if (leader === undefined || leader === address) return { type: "misdirected" };
    this.#namedLeader = leader;
    if (hasEpoch) routes.learn(partition, epoch, leader);
    return { type: "redirected" };
  }
}
