import { sleep, TIMED_OUT, withAbort } from "../abort.js";
import { ClusterKitError, DeniedError, ProtocolError } from "../errors.js";
import * as limits from "../limits.js";
import { choose } from "../plan/choice.js";
import { backoffMs } from "../plan/retry-policy.js";
import { Topology } from "../topology.js";
import { formatDuration, withQuery } from "../wire.js";
import { AttemptLog, newRequestId } from "./attempt-log.js";
import { messageOf, Reply } from "./reply.js";
import type { Routes } from "./routes.js";
import type { Transport } from "./transport.js";

/** A topology; the news that there is no newer one; a temporary failure; or an error that a retry doesn't cure. */
type Fetched = Topology | "unchanged" | { failure: string } | ClusterKitError;

interface PollOptions {
  /** Time for which the node may hold the request until there is a newer topology. */
  waitMs?: number;
  timeoutMs?: number;
}

/** Loads the topology, and keeps it up to date in the background without keeping the process alive. */
export class Follower {
  readonly #routes: Routes;
  readonly #transport: Transport;
  readonly #closed: AbortSignal;
  /** The node that responded last. */
  #address: string | undefined;
  #failures = 0;
  #isRefreshWanted = false;
  #longPoll: AbortController | undefined;
  /** Another cluster that responds at the known addresses, while no node of the known cluster does. */
  #foreign: { since: number; topology: Topology } | undefined;

  constructor(routes: Routes, transport: Transport, closed: AbortSignal) {
    this.#routes = routes;
    this.#transport = transport;
    this.#closed = closed;
  }

  /**
   * Asks the seeds in turn until one returns a topology. Fails at once if no seed is a ClusterKit node.
   * `signal` is aborted at `deadline` at the latest.
   */
  async load(deadline: number, signal: AbortSignal): Promise<Topology> {
    const seeds = this.#routes.addresses;
    const log = new AttemptLog();
    for (let round = 1; ; round++) {
      let foreignCount = 0;
      for (const seed of seeds) {
        // A seed that hangs leaves half of the time for the others.
        const shareMs = (deadline - performance.now()) / (seed === seeds.at(-1) ? 1 : 2);
        const timeoutMs = Math.min(limits.TOPOLOGY_TIMEOUT_MS, Math.max(shareMs, limits.SEED_TIMEOUT_MIN_MS));
        const fetched = await this.#fetch(seed, signal, { timeoutMs });
        if (fetched instanceof Topology) {
          this.#address = seed;
          return fetched;
        }
        if (fetched instanceof DeniedError) throw fetched;
        if (fetched instanceof ProtocolError && ++foreignCount === seeds.length) throw fetched;
        if (fetched === "unchanged") log.note(seed, "the node has no topology yet");
        else log.note(seed, "failure" in fetched ? fetched.failure : fetched.message);
      }
      if (signal.aborted && signal.reason !== TIMED_OUT) throw signal.reason;
      const pauseMs = pauseAfter(round);
      if (signal.aborted || performance.now() + pauseMs >= deadline) throw log.unavailable();
      await sleep(pauseMs, signal);
    }
  }

  /** Follows the topology until the client is closed. */
  async run(): Promise<void> {
    while (!this.#closed.aborted) {
      if (!this.#isRefreshWanted) await withAbort([this.#closed], (controller) => this.#follow(controller));
      if (this.#isRefreshWanted) await withAbort([this.#closed], (controller) => this.#askTwoNodes(controller));
      await this.#switchCluster();
      await sleep(pauseAfter(this.#failures), this.#closed, { isBackground: true });
    }
  }

  /** Asks for a newer topology soon, because the known one may be outdated. */
  refresh(): void {
    this.#isRefreshWanted = true;
    this.#longPoll?.abort();
    this.#longPoll = undefined;
  }

  async #follow(controller: AbortController): Promise<void> {
    this.#longPoll = controller;
    const address = this.#address ?? this.#anyNode();
    const waitMs = limits.TOPOLOGY_WAIT_MS;
    const timeoutMs = waitMs + limits.TOPOLOGY_GRACE_MS;
    const result = await this.#poll(address, controller.signal, { waitMs, timeoutMs });
    if (controller.signal.aborted) return;
    this.#address = result === "failed" ? undefined : address;
    this.#failures = result === "failed" ? this.#failures + 1 : 0;
  }

  /** Asks two nodes at once, because one may be cut off from the cluster. The first newer topology counts. */
  async #askTwoNodes(controller: AbortController): Promise<void> {
    this.#isRefreshWanted = false;
    this.#address = undefined;
    this.#failures++;
    const ask = async (address: string) => {
      const result = await this.#poll(address, controller.signal, { waitMs: limits.REFRESH_WAIT_MS });
      if (result === "failed") return;
      this.#failures = 0;
      if (result === "newer") {
        this.#address = address;
        controller.abort();
      } else {
        setTimeout(() => controller.abort(), limits.REFRESH_GRACE_MS).unref();
      }
    };
    const first = this.#anyNode();
    await Promise.all([...new Set([first, this.#anyNode(first)])].map(ask));
  }

  /** Accepts another cluster if no node of the known one has responded for a while: it was probably recovered. */
  async #switchCluster(): Promise<void> {
    if (performance.now() - (this.#foreign?.since ?? Infinity) < limits.CLUSTER_SWITCH_DELAY_MS) return;
    for (const address of this.#routes.addresses) {
      if ((await this.#poll(address, this.#closed, {})) !== "failed") return;
    }
    if (this.#foreign !== undefined) this.#routes.adopt(this.#foreign.topology);
    this.#foreign = undefined;
  }

  #anyNode(except?: string): string {
    const isUsable = (address: string) =>
      address !== except && this.#transport.mayAsk(address) && this.#routes.admits(address);
    return choose(this.#routes.candidates(undefined, false), [isUsable], Math.random()).address;
  }

  async #poll(address: string, signal: AbortSignal, options: PollOptions): Promise<"newer" | "same" | "failed"> {
    const fetched = await this.#fetch(address, signal, options);
    if (fetched !== "unchanged" && !(fetched instanceof Topology)) return "failed";
    if (fetched !== "unchanged" && fetched.clusterId !== this.#routes.topology?.clusterId) {
      this.#foreign = { since: this.#foreign?.since ?? performance.now(), topology: fetched };
      return "failed";
    }
    this.#foreign = undefined;
    return fetched !== "unchanged" && this.#routes.adopt(fetched) ? "newer" : "same";
  }

  async #fetch(address: string, signal: AbortSignal, options: PollOptions): Promise<Fetched> {
    const { waitMs, timeoutMs = limits.TOPOLOGY_TIMEOUT_MS } = options;
    const known = this.#routes.topology;
    const requestId = newRequestId();
    const path = withQuery("/v1/topology", { wait: waitMs && formatDuration(waitMs) });
    const tag = `"${known?.version ?? 0}"`;
    const headers = { "if-none-match": tag, "ck-cluster": known?.clusterId ?? "", "x-request-id": requestId };
    const request = { method: "GET", path, headers, timeoutMs, isBackground: known !== undefined };
    const response = await this.#transport.send(address, request, signal);
    if ("failure" in response) return response;
    if (response.status === 304) return "unchanged";
    const reply = new Reply(response, requestId);
    if (reply.problem !== undefined) {
      const { status, code, detail } = reply.problem;
      if (status >= 500 || status === 408 || status === 429) return { failure: detail };
      if (status === 401 || status === 403) return new DeniedError(messageOf(reply.problem), { code, requestId });
      return new ProtocolError(`${address} responded with: ${detail}`, { requestId });
    }
    try {
      const notFormed = { failure: "the cluster has not formed yet" };
      return reply.json((body) => ([body.cluster, body.hash_config].includes(null) ? notFormed : new Topology(body)));
    } catch (error) {
      return error as ClusterKitError;
    }
  }
}

/** Returns the delay before the next request for the topology, with jitter. */
function pauseAfter(failures: number): number {
  const minMs = limits.TOPOLOGY_INTERVAL_MIN_MS;
  return minMs + (failures === 0 ? Math.random() * minMs : backoffMs(failures, Math.random()));
}
