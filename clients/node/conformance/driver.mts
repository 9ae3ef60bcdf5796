// Lets the conformance suite use the client through its public API. docs/sdk.md describes the protocol.

import { EventEmitter, on } from "node:events";
import { createInterface } from "node:readline";
import { Client, ClusterKitError, type Entry, type Job, type JobHandler, type Watch, type Worker } from "clusterkit";
import { parseJson, stringifyJson } from "../src/json.js";

type Command = Record<string, any>;

let client: Client;
let watch: Watch;
let worker: Worker;
const leased = new Map<string, Job>();
const handlers = new Map<string, (error: string | undefined) => void>();
const handlerEvents = new EventEmitter();
const started = on(handlerEvents, "started");
const cancelled = on(handlerEvents, "cancelled");

const bytes = (text: string) => Buffer.from(text, "latin1");
const latin1 = (buffer: Buffer | undefined) => buffer?.toString("latin1") ?? null;
const scope = (c: Command) => ({ namespace: c.ns, deadlineMs: c.deadline_ms });
const kv = (c: Command) => client.kv.with({ ...scope(c), read: c.read });
const queue = (c: Command) => client.queue(c.queue).with(scope(c));
const graph = (c: Command) => client.graph.with(scope(c));

const entryJson = (entry: Entry | undefined) => (entry ? { value: latin1(entry.value), version: entry.version } : null);
const jobJson = ({ id, payload, headers, tries }: Job) => ({ id, payload: latin1(payload), headers, tries });

function errorJson(error: unknown): object {
  if (!(error instanceof ClusterKitError)) return { kind: "driver", message: String(error) };
  return {
    kind: error.kind,
    code: error.code,
    message: error.message,
    request_id: error.requestId ?? null,
    retryable: error.retryable,
    maybe_applied: error.maybeApplied,
    current: ("current" in error ? error.current : null) ?? null,
    retry_after_ms: ("retryAfterMs" in error ? error.retryAfterMs : null) ?? null,
  };
}

function settledJson<T>(results: PromiseSettledResult<T>[], json: (value: T) => unknown): object[] {
  return results.map((r) => (r.status === "fulfilled" ? { ok: json(r.value) } : { error: errorJson(r.reason) }));
}

const handler: JobHandler = (job, { signal }) =>
  new Promise<void>((resolve, reject) => {
    handlers.set(job.id, (error) => (error === undefined ? resolve() : reject(new Error(error))));
    signal.addEventListener("abort", () => {
      handlerEvents.emit("cancelled", job.id);
      reject(signal.reason);
    });
    handlerEvents.emit("started", jobJson(job));
  });

const operations: Record<string, (c: Command) => unknown> = {
  async connect(c) {
    await client?.close();
    const { seeds, token, ca, partitions, deadline_ms: deadlineMs, requests_per_node_max: requestsPerNodeMax } = c;
    client = await Client.connect({ seeds, token, ca, partitions, deadlineMs, requestsPerNodeMax });
  },
  close: () => client.close(),
  set_token: (c) => client.setToken(c.token),
  async partitions(c) {
    const topology = await client.topology();
    return c.keys.map((key: string) => topology.partitionOf(bytes(key)) ?? null);
  },
  async route(c) {
    const route = (await client.topology()).route(bytes(c.key));
    return route && { partition: route.partition, leader: route.leader ?? null, replicas: route.replicas };
  },
  nodes: async () => (await client.topology()).nodes.map((node) => node.id).sort(),
  route_version: async () => (await client.topology()).version,

  get: async (c) => entryJson(await kv(c).get(bytes(c.key))),
  async cancel_get(c) {
    const signal = AbortSignal.timeout(c.delay_ms);
    await Promise.allSettled([kv(c).get(bytes(c.key), { signal })]);
  },
  exists: (c) => kv(c).exists(bytes(c.key)),
  async ttl(c) {
    const ttlMs = await kv(c).ttl(bytes(c.key));
    return ttlMs === Infinity ? "never" : (ttlMs ?? "missing");
  },
  put: (c) =>
    kv(c).set(bytes(c.key), bytes(c.value), {
      ttlMs: c.ttl_ms,
      ifVersion: c.if_version === undefined ? undefined : BigInt(c.if_version),
      ifAbsent: c.if_absent,
      ifExists: c.if_exists,
    }),
  delete: (c) => kv(c).delete(bytes(c.key)),
  persist: (c) => kv(c).persist(bytes(c.key)),
  expire: (c) => kv(c).expire(bytes(c.key), c.ttl_ms),
  incr: (c) => kv(c).incr(bytes(c.key), c.by),
  append: (c) => kv(c).append(bytes(c.key), bytes(c.value)),
  getset: async (c) => latin1(await kv(c).getSet(bytes(c.key), bytes(c.value))),
  get_many: async (c) => settledJson(await kv(c).getMany(c.keys.map(bytes)), entryJson),
  put_many: async (c) => settledJson(await kv(c).setMany(c.pairs.map((pair: string[]) => pair.map(bytes))), BigInt),
  async scan(c) {
    const pairs = [];
    for await (const { key, value } of kv(c).scan(bytes(c.prefix), { pageEntries: c.page_entries })) {
      pairs.push([latin1(key), latin1(value)]);
    }
    return pairs;
  },
  delete_prefix: (c) => kv(c).deletePrefix(bytes(c.prefix)),
  async watch(c) {
    await watch?.close();
    watch = await kv(c).watch(bytes(c.prefix));
  },
  async watch_next() {
    const event: { kind?: string; key?: Buffer; value?: Buffer | undefined } = (await watch.next()).value ?? {};
    return { kind: event.kind, key: latin1(event.key), value: latin1(event.value) };
  },

  enqueue: (c) =>
    queue(c).enqueue(bytes(c.payload), {
      headers: c.headers,
      priority: c.priority,
      delayMs: c.delay_ms,
      idempotencyKey: c.idempotency_key,
      group: c.group,
    }),
  async lease(c) {
    const jobs = await queue(c).lease({ jobsMax: c.jobs_max, visibilityMs: c.visibility_ms });
    for (const job of jobs) leased.set(job.id, job);
    return jobs.map(jobJson);
  },
  ack: (c) => queue(c).ack(leased.get(c.job)!),
  nack: (c) => queue(c).nack(leased.get(c.job)!, { delayMs: c.delay_ms }),
  extend: (c) => queue(c).extend(leased.get(c.job)!, c.visibility_ms),
  async stats(c) {
    const { ready, inflight, delayed, dlq } = await queue(c).stats();
    return { ready, inflight, delayed, dlq };
  },
  worker_start(c) {
    worker = queue(c).work(handler, { concurrency: c.concurrency, visibilityMs: c.visibility_ms });
    // `worker_stop` reports the error.
    worker.finished.catch(() => {});
  },
  worker_next: async () => (await started.next()).value![0],
  worker_cancelled: async () => (await cancelled.next()).value![0],
  worker_finish: (c) => handlers.get(c.job)!(c.error),
  worker_stop: () => worker.stop(),

  graph_execute: async (c) => (await graph(c).execute(c.operations)).length,
  graph_node: async (c) => (await graph(c).node(c.element))?.properties,
  async graph_edge(c) {
    const edge = await graph(c).edge(c.element);
    return edge && { label: edge.label, from: edge.from, to: edge.to };
  },
  graph_query: async (c) => (await graph(c).query(c.query)).nodes.map((node) => node.id).sort(),
};

async function execute(line: string): Promise<void> {
  const command: Command = Object.fromEntries(Object.entries(parseJson(line)).filter(([, value]) => value !== null));
  let result: object;
  try {
    result = { ok: (await operations[command.op]!(command)) ?? null };
  } catch (error) {
    result = { error: errorJson(error) };
  }
  process.stdout.write(`${stringifyJson({ id: command.id, ...result })}\n`);
}

createInterface({ input: process.stdin })
  .on("line", execute)
  .on("close", () => process.stdout.write("", () => process.exit()));
