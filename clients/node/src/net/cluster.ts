import { TIMED_OUT, withAbort } from "../abort.js";
import { checkedCount, checkedDeadline } from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import { DEADLINE_DEFAULT_MS, REQUESTS_PER_NODE_DEFAULT } from "../limits.js";
import type { CallOptions, ClientOptions } from "../options.js";
import type { Topology } from "../topology.js";
import { Semaphore } from "../wait-queue.js";
import { parseSeeds } from "./address.js";
import { AttemptLog } from "./attempt-log.js";
import type { Call } from "./call.js";
import { Follower } from "./follower.js";
import type { Reply } from "./reply.js";
import { Routes } from "./routes.js";
import { RunningCall } from "./running-call.js";
import { SharedBudget } from "./shared-budget.js";
import { Transport } from "./transport.js";

/** The state that all calls of a client share. */
export class Cluster {
  readonly transport: Transport;
  readonly routes: Routes;
  readonly follower: Follower;
  readonly budget = new SharedBudget();
  readonly #closing = new AbortController();
  /** Aborted when the client is closed. */
  readonly closed: AbortSignal = this.#closing.signal;
  readonly #connecting = new Semaphore(1);
  readonly #deadlineMs: number;
  readonly #expectedPartitions: number | undefined;

  constructor(options: ClientOptions) {
    const { seeds = [], token, ca, requestsPerNodeMax = REQUESTS_PER_NODE_DEFAULT } = options;
    const { addresses, isTls = (token ?? ca) !== undefined } = parseSeeds([seeds].flat());
    this.#deadlineMs = checkedDeadline(options.deadlineMs ?? DEADLINE_DEFAULT_MS);
    this.#expectedPartitions = options.partitions;
    this.routes = new Routes(addresses, checkedCount("requestsPerNodeMax", requestsPerNodeMax));
    this.transport = new Transport({ isTls, ca, idleMax: requestsPerNodeMax });
    if (token !== undefined) this.transport.setToken(token);
    this.follower = new Follower(this.routes, this.transport, this.closed);
  }

  /** Returns the known topology. Connects first if there is none. */
  topology(options: CallOptions): Promise<Topology> {
    return this.#withDeadline(options, 0, (deadline, signal) => this.#connect(deadline, signal));
  }

  /** Executes a call. Connects first if necessary, within the same deadline. */
  run(call: Call, options: CallOptions): Promise<Reply> {
    return this.#withDeadline(options, call.waitMs ?? 0, async (deadline, signal) => {
      await this.#connect(deadline, signal);
      return new RunningCall(this, call, deadline, signal).run();
    });
  }

  close(): void {
    this.#closing.abort(new InvalidArgumentError("the client is closed; create a new one", { code: "client_closed" }));
    this.transport.close();
  }

  async #withDeadline<T>(
    options: CallOptions,
    extraMs: number,
    task: (deadline: number, signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const ms = checkedDeadline(options.deadlineMs ?? this.#deadlineMs) + extraMs;
    return withAbort([options.signal, this.closed], ({ signal }) => task(performance.now() + ms, signal), ms);
  }

  /** Lets one call at a time ask the seeds, so that each call has its own deadline and signal. */
  async #connect(deadline: number, signal: AbortSignal): Promise<Topology> {
    signal.throwIfAborted();
    try {
      const load = async () => this.routes.topology ?? this.#start(await this.follower.load(deadline, signal));
      return this.routes.topology ?? (await this.#connecting.run(load, signal));
    } catch (error) {
      throw error === TIMED_OUT ? new AttemptLog().unavailable() : error;
    }
  }

  #start(topology: Topology): Topology {
    const actual = topology.partitions.length;
    const expected = this.#expectedPartitions ?? actual;
    if (expected !== actual) {
      const message = `the cluster has ${actual} partitions, not ${expected}; correct or omit the option partitions`;
      throw new InvalidArgumentError(message);
    }
    this.routes.adopt(topology);
    void this.follower.run();
    return topology;
  }
}
