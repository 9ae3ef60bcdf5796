import { CircuitBreaker } from "../plan/breaker.js";
import type { Candidates } from "../plan/choice.js";
import type { Route, Topology } from "../topology.js";
import { Semaphore } from "../wait-queue.js";
import { SessionPool } from "./session-pool.js";

/** The state of one address. */
export interface Peer {
  breaker: CircuitBreaker;
  permits: Semaphore;
}

/** What the client knows of the cluster: the topology, and what responses have told it since. */
export class Routes {
  /** Undefined until the client has connected. */
  topology: Topology | undefined;
  /** The addresses of all nodes and seeds. */
  addresses: readonly string[];
  /** Called after each change of the topology. */
  readonly listeners = new Set<() => void>();
  readonly #seeds: readonly string[];
  readonly #requestsPerNodeMax: number;
  readonly #peers = new Map<string, Peer>();
  /** Leaders with a newer epoch than the topology, by partition. */
  readonly #learned = new Map<number, { epoch: number; address: string }>();
  /** The highest offset that a response has reflected, by partition. */
  readonly #indexes = new Map<number, bigint>();
  readonly #sessions = new Map<number, SessionPool>();
  #addressById = new Map<string | undefined, string>();
  #dead = new Set<string>();

  constructor(seeds: readonly string[], requestsPerNodeMax: number) {
    this.addresses = this.#seeds = seeds;
    this.#requestsPerNodeMax = requestsPerNodeMax;
  }

  /** Replaces the topology if `next` is newer, or belongs to another cluster. Returns true if so. */
  adopt(next: Topology): boolean {
    if (next.clusterId !== this.topology?.clusterId) {
      this.#learned.clear();
      this.#indexes.clear();
      this.#sessions.clear();
    } else if (next.version <= this.topology.version) {
      return false;
    }
    this.topology = next;
    this.#addressById = new Map(next.nodes.map((node) => [node.id, node.address]));
    const dead = next.nodes.filter(({ status }) => status === "dead" || status === "stopped");
    this.#dead = new Set(dead.map((node) => node.address));
    // A new node may have taken over the address of a dead one.
    for (const node of next.nodes) {
      if (node.status !== "left" && !dead.includes(node)) this.#dead.delete(node.address);
    }
    this.addresses = [...new Set([...this.#addressById.values(), ...this.#seeds])];
    for (const [partition, { epoch }] of this.#learned) {
      if (epoch <= (this.#route(partition)?.epoch ?? Infinity)) this.#learned.delete(partition);
    }
    for (const [address, { permits }] of this.#peers) {
      if (permits.isIdle && !this.addresses.includes(address)) this.#peers.delete(address);
    }
    for (const listener of this.listeners) listener();
    return true;
  }

  peer(address: string): Peer {
    return this.#peers.getOrInsertComputed(address, () => ({
      breaker: new CircuitBreaker(),
      permits: new Semaphore(this.#requestsPerNodeMax),
    }));
  }

  sessions(partition: number): SessionPool {
    return this.#sessions.getOrInsertComputed(partition, () => new SessionPool());
  }

  isDead(address: string): boolean {
    return this.#dead.has(address);
  }

  /** Returns true unless the node is dead or its circuit breaker is open. */
  admits(address: string): boolean {
    return !this.isDead(address) && (this.#peers.get(address)?.breaker.admits(performance.now()) ?? true);
  }

  /** Returns the address of a partition's leader, if it is known. */
  leader(partition: number | undefined): string | undefined {
    if (partition === undefined) return undefined;
    return this.#learned.get(partition)?.address ?? this.#addressById.get(this.#route(partition)?.leader);
  }

  /** Returns the latest known epoch of a partition. */
  epoch(partition: number): number | undefined {
    return (this.#learned.get(partition) ?? this.#route(partition))?.epoch;
  }

  candidates(partition: number | undefined, needsLeader: boolean): Candidates {
    return {
      leader: needsLeader ? this.leader(partition) : undefined,
      replicas: this.#route(partition)?.replicas.flatMap((id) => this.#addressById.get(id) ?? []) ?? [],
      all: this.addresses,
    };
  }

  /** Remembers the leader that a response has named, unless the client knows of an epoch that is as new. */
  learn(partition: number, epoch: number, address: string): void {
    if (epoch > (this.epoch(partition) ?? Infinity)) this.#learned.set(partition, { epoch, address });
  }

  /** Returns true if a response with this route version and epoch shows that the topology is outdated. */
  isBehind(version = 0n, partition?: number, epoch = 0n): boolean {
    return version > (this.topology?.version ?? 0) || epoch > (this.#route(partition)?.epoch ?? Infinity);
  }

  /** Returns the highest log index that the client has seen of a partition. */
  index(partition: number): bigint {
    return this.#indexes.get(partition) ?? 0n;
  }

  noteIndex(partition: number, index: bigint): void {
    if (this.#route(partition) !== undefined && index > this.index(partition)) this.#indexes.set(partition, index);
  }

  #route(partition: number | undefined): Route | undefined {
    return partition === undefined ? undefined : this.topology?.partitions[partition];
  }
}
