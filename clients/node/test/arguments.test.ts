// Mistakes that only the type checker would find, and that plain JavaScript can make.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "../src/client.js";
import type { SetOptions } from "../src/kv/kv.js";
import type { Call } from "../src/net/call.js";
import { Cluster } from "../src/net/cluster.js";

const options = { seeds: "http://127.0.0.1:1", deadlineMs: 1 };
const kind = "invalid_argument";

test("namespace, read and ack of a client are the defaults of its calls", async (t) => {
  const calls: Call[] = [];
  t.mock.method(Cluster.prototype, "run", async (call: Call) => Promise.reject(calls.push(call)));
  const client = new Client({ ...options, namespace: "tenant", read: "any", ack: "all" });
  const { kv, graph } = client;
  const other = kv.with({ namespace: "other" });
  await Promise.allSettled([kv.get("a"), other.set("a", "x"), client.queue("q").stats(), graph.node("a")]);
  assert.deepEqual(
    calls.map(({ query, read }) => [query?.["ns"], read, query?.["ack"]]),
    [
      ["tenant", "any", undefined],
      ["other", undefined, "all"],
      ["tenant", undefined, undefined],
      ["tenant", undefined, undefined],
    ],
  );
});

test("a write refuses the conditions and expiries that it would ignore", async (t) => {
  const run = t.mock.method(Cluster.prototype, "run", async () => assert.fail("a request was sent"));
  const { kv } = new Client(options);
  const conditions: SetOptions[] = [{ ifAbsent: true }, { ifExists: true }, { ifVersion: 0n }];
  for (const unsupported of [...conditions, { ttlMs: 1 }, { keepTtl: true }] as SetOptions[]) {
    assert.throws(() => kv.with(unsupported), { kind });
    await assert.rejects(kv.getSet("a", "x", unsupported), { kind });
    await assert.rejects(kv.append("a", "x", unsupported), { kind });
    await assert.rejects(kv.incr("a", 1, unsupported), { kind });
    await assert.rejects(kv.expire("a", 1, unsupported), { kind });
    await assert.rejects(kv.persist("a", unsupported), { kind });
    await assert.rejects(kv.setMany([["a", "x"]], unsupported), { kind });
    await assert.rejects(kv.deletePrefix("a", unsupported), { kind });
  }
  for (const condition of conditions) {
    await assert.rejects(kv.setUnconfirmed("a", "x", condition as never), { kind });
  }
  assert.equal(run.mock.callCount(), 0);
  kv.with({ ifAbsent: false, ttlMs: undefined } as SetOptions);
});

test("the options of a job are refused as options of several jobs", async () => {
  const queue = new Client(options).queue("q");
  for (const unsupported of [{ delayMs: 1 }, { group: "a" }, { retriesMax: 0 }] as never[]) {
    assert.throws(() => queue.with(unsupported), { kind });
    await assert.rejects(queue.enqueueMany([{ payload: "x" }], unsupported), { kind });
  }
});

test("the duration of a lease is refused as a default of a queue", () => {
  assert.throws(() => new Client(options).queue("q").with({ visibilityMs: 1 } as never), { kind });
});

test("a namespace must be a string", () => {
  for (const namespace of [null, 7, false] as never[]) {
    assert.throws(() => new Client(options).kv.with({ namespace }), { kind });
    assert.throws(() => new Client({ ...options, namespace }), { kind });
  }
});

test("the handler of a worker must be a function", (t) => {
  const client = new Client(options);
  t.after(() => client.close());
  assert.throws(() => client.queue("q").work(undefined as never), { kind });
  assert.throws(() => client.queue("q").work({ concurrency: 2 } as never, (() => {}) as never), { kind });
});

test("a generator as a handler stops the worker, and its job isn't acknowledged", async (t) => {
  const client = new Client(options);
  t.after(() => client.close());
  for (const handler of [function* () {}, async function* () {}.bind(null)]) {
    const queue = client.queue("q");
    t.mock.method(queue, "with", () => queue);
    const lease = t.mock.method(queue, "lease", async (): Promise<object[]> => assert.fail("a second lease"));
    lease.mock.mockImplementationOnce(async () => [{}]);
    const ack = t.mock.method(queue, "ack", async () => {});
    const nack = t.mock.method(queue, "nack", async () => {});
    await assert.rejects(queue.work(handler).finished, { kind });
    assert.deepEqual([ack.mock.callCount(), nack.mock.callCount()], [0, 1]);
  }
});

test("a batch of the wrong shape is refused", async () => {
  const client = new Client(options);
  const refuses = async (call: (batch: never) => Promise<unknown>, batches: unknown[]) => {
    for (const batch of batches) await assert.rejects(call(batch as never), { kind, message: /; pass / });
  };
  await refuses((keys) => client.kv.getMany(keys), ["abc", Buffer.from("abc"), undefined]);
  await refuses((pairs) => client.kv.setMany(pairs), [["key", "value"], ["ab"], [["a", "x"], ["b"]], { a: "x" }]);
  await refuses((jobs) => client.queue("q").enqueueMany(jobs), ["abc", { payload: "x" }, ["x"], [null]]);
  await refuses((operations) => client.graph.execute(operations), [{ create_node: { id: "a" } }]);
});
