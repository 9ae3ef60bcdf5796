import type { Bytes } from "./arguments.js";

/** Options of a client. */
export interface ClientOptions {
  /**
   * Public addresses of any nodes, such as `https://10.0.0.1:8080`. One reachable node is enough. Without a scheme,
   * the client uses TLS if it has a `token` or a `ca`.
   *
   * Default: the comma-separated addresses in `CK_URL`, or `http://127.0.0.1:8080`. Only then do `token` and `ca`
   * default to `CK_TOKEN` and the file that `CK_CA` names.
   */
  seeds?: string | readonly string[] | undefined;
  /** The bearer token. Without TLS it is only sent to loopback addresses. */
  token?: string | undefined;
  /** The certificates of the authorities to trust, in PEM format. Default: those of Node.js. */
  ca?: Bytes | undefined;
  /** Default duration of each call, including retries. Default: 5,000. Keep it above 2,000 to outlast elections. */
  deadlineMs?: number | undefined;
  /** Maximum number of concurrent requests to one node. Further calls wait until their deadline. Default: 64. */
  requestsPerNodeMax?: number | undefined;
  /** The expected number of partitions. If it is set, connecting to a cluster with another number fails. */
  partitions?: number | undefined;
  /** Default namespace of all calls for keys, queues and graphs. Default: `default`. */
  namespace?: string | undefined;
  /** Default consistency of reads of keys. Default: `linearizable`. */
  read?: ReadConsistency | undefined;
  /** Default acknowledgement of writes of keys; see {@link WriteOptions.ack}. Default: `quorum`. */
  ack?: WriteOptions["ack"];
}

/** Options of every call. */
export interface CallOptions {
  /**
   * Cancels the call, which then rejects with the signal's reason. But a write that may have reached a node rejects
   * with an `OutcomeUnknownError`, whose `cause` is that reason.
   */
  signal?: AbortSignal | undefined;
  /** Maximum duration of the call, including retries. Default: that of the client. */
  deadlineMs?: number | undefined;
}

/** Options of every call for keys, queues and graphs. */
export interface ServiceOptions extends CallOptions {
  /** The namespace: 1 to 64 letters, digits, `.`, `_` and `-`. Each has its own keys, queues and graph. */
  namespace?: string | undefined;
}

/**
 * What a read reflects:
 * - `linearizable`: all writes acknowledged to any client;
 * - `leader`: what the leader has applied, which right after a failover may lack the writes of its successor;
 * - `session`: everything that this client has written or read, apart from the events of watches; served by any
 *   replica, but scans and batches are linearizable instead, except for a key that is alone at its leader;
 * - `any`: what any in-sync replica has applied.
 */
export type ReadConsistency = "linearizable" | "leader" | "session" | "any";

/** Options of reads of keys. */
export interface ReadOptions extends ServiceOptions {
  /** Default: `linearizable`. */
  read?: ReadConsistency | undefined;
}

/** Options of writes of keys. */
export interface WriteOptions extends ServiceOptions {
  /** The replicas that have the write when the call returns: all in-sync ones (`quorum`, the default), or `all`. */
  ack?: "quorum" | "all" | undefined;
}
