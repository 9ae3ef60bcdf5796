import { type Bytes, toBuffer } from "./arguments.js";
import type { Unchecked } from "./json.js";
import { partitioner } from "./plan/key-hash.js";
import { count, list, optional, text } from "./wire.js";

/** A member of the cluster. */
export interface ClusterNode {
  /** The name of the node. */
  readonly id: string;
  /** The address for clients, as `host:port`. */
  readonly address: string;
  /** `joining`, `alive`, `suspect`, `dead`, `leaving`, `stopping` or `stopped`. */
  readonly status: string;
}

/** The nodes that hold a partition. */
export interface Route {
  /** The number of the partition. */
  readonly partition: number;
  /** The epoch of the leader. It grows with each election. */
  readonly epoch: number;
  /** The id of the leader. Undefined during an election. */
  readonly leader: string | undefined;
  /** The ids of the nodes with a replica, including the leader. */
  readonly replicas: readonly string[];
}

/** One version of the cluster's topology. It never changes; {@link Client.topology} returns the latest. */
export class Topology {
  /** The id of the cluster. */
  readonly clusterId: string;
  /** The route version, which grows when leaders, replicas or addresses change. */
  readonly version: number;
  /** The members of the cluster, sorted by id. */
  readonly nodes: readonly ClusterNode[];
  /** The route of each partition, by its number. */
  readonly partitions: readonly Route[];
  readonly #partitionOf: ((key: Buffer) => number) | undefined;

  /** @internal */
  constructor(body: Unchecked) {
    this.clusterId = text(body.cluster.id);
    this.version = count(body.route_version);
    this.nodes = list(body.nodes)
      .map((node) => ({ id: text(node.id), address: text(node.public_addr), status: text(node.status) }))
      .filter((node) => node.status !== "left" && node.address !== "");
    this.partitions = list(body.partitions).map((route, partition) => ({
      partition,
      epoch: count(route.epoch),
      leader: optional(route.leader, text),
      replicas: list(route.replicas).map((replica) => text(replica.node)),
    }));
    const { algorithm, partition_count, samples } = body.hash_config;
    const partitionOf = partitioner(text(algorithm), count(partition_count));
    const agrees = list(samples).every((sample) => partitionOf?.(Buffer.from(text(sample.key))) === sample.partition);
    this.#partitionOf = agrees ? partitionOf : undefined;
  }

  /** Returns the partition of a key, queue name or graph id. Undefined if this client lacks the hash function. */
  partitionOf(key: Bytes): number | undefined {
    return this.#partitionOf?.(toBuffer("key", key));
  }

  /** Returns the partition of a key with its leader and replicas. Undefined if this client lacks the hash function. */
  route(key: Bytes): Route | undefined {
    const partition = this.partitionOf(key);
    return partition === undefined ? undefined : this.partitions[partition];
  }
}
