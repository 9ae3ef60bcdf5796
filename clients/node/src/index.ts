/// <reference types="node" preserve="true" />
/// <reference lib="esnext.disposable" preserve="true" />

export type { Bytes } from "./arguments.js";
export { Client } from "./client.js";
export * from "./errors.js";
export type { Graph } from "./graph/graph.js";
export type * from "./graph/types.js";
export type { Entry, ScanEntry } from "./kv/entry.js";
export type { DeleteOptions, Kv, ScanOptions, SetOptions } from "./kv/kv.js";
export type { Watch, WatchEvent } from "./kv/watch.js";
export type * from "./options.js";
export { PartitionedClient, type PartitionedClientOptions } from "./partitioned-client.js";
export type { Job, JobOptions, NewJob } from "./queue/job.js";
export type { LeaseOptions, NackOptions, Queue, QueueStats } from "./queue/queue.js";
export { type JobHandler, RetryJobError, type Worker, type WorkerOptions } from "./queue/worker.js";
export type { ClusterNode, Route, Topology } from "./topology.js";
