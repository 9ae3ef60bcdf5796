import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Kv } from "../src/kv/kv.js";
import { DEAD_STREAM_SILENCE_MAX_MS, STREAM_SILENCE_MAX_MS } from "../src/limits.js";
import { Cluster } from "../src/net/cluster.js";
import { Scope } from "../src/scope.js";
import { Topology } from "../src/topology.js";

// The silence of a stream must not make a test pass.
const timeout = STREAM_SILENCE_MAX_MS / 2;

function change(key: string): string {
  return `data: {"kind": "put", "key": "${key}", "version": 1}\n`;
}

/** Starts a watch at a node where a new stream hangs within a command. A resumed stream has the whole command. */
async function watchFakeNode(t: TestContext, prefix = Buffer.from("")) {
  const streams: { target: string | undefined; position: string; response: ServerResponse }[] = [];
  const node = createServer(async (request, response) => {
    const position = await text(request);
    streams.push({ target: request.url, position, response });
    response.write(`id: 0:1\n\n${change("a")}${position === "" ? "" : "id: 0:2\n"}\n`);
  });
  await once(node.listen(0, "127.0.0.1"), "listening");
  const address = `127.0.0.1:${(node.address() as AddressInfo).port}`;
  const cluster = new Cluster({ seeds: address, deadlineMs: timeout });
  t.after(() => {
    cluster.close();
    node.close();
  });
  const show = (status: string) =>
    cluster.routes.adopt(
      new Topology({
        cluster: { id: "c" },
        route_version: (cluster.routes.topology?.version ?? 0) + 1,
        nodes: [{ id: "n", public_addr: address, status }],
        partitions: [],
        hash_config: { algorithm: "", partition_count: 1, samples: [] },
      }),
    );
  show("alive");
  const watch = await new Kv(new Scope(cluster)).watch(prefix);
  const nextKey = async () => String(Reflect.get((await watch.next()).value ?? {}, "key"));
  return { cluster, streams, show, watch, nextKey };
}

test("a watch resumes when its node is newly shown as dead", { timeout }, async (t) => {
  const { streams, show, nextKey } = await watchFakeNode(t);
  show("dead");
  assert.equal(await nextKey(), "a");
  show("dead");
  const second = nextKey();
  // A node that was already dead keeps the long silence limit.
  assert.equal(await Promise.race([second, delay(DEAD_STREAM_SILENCE_MAX_MS * 1.5)]), undefined);
  streams[1]!.response.write(`${change("b")}id: 0:3\n\n`);
  assert.equal(await second, "b");
  const waiting = nextKey();
  await new Promise(setImmediate);
  show("alive");
  show("dead");
  await waiting;
  const positions = streams.map(({ position }) => position);
  assert.deepEqual(positions, ["", "0:1", "0:3"]);
});

test("unread changes survive the death of the node", { timeout }, async (t) => {
  const { cluster, streams, show, nextKey } = await watchFakeNode(t);
  const other = await new Kv(new Scope(cluster)).watch("");
  streams[0]!.response.write(`${change("b")}id: 0:2\n\n`);
  show("dead");
  await other.next(); // Resumes only after the silence limit.
  assert.equal(await nextKey(), "a");
  assert.equal(streams.length, 3);
  assert.equal(await nextKey(), "b");
});

test("a closed watch leaves no listener", { timeout }, async (t) => {
  const { cluster, streams, watch } = await watchFakeNode(t);
  await Promise.all([once(streams[0]!.response, "close"), watch.close()]);
  await new Promise(setImmediate);
  assert.equal(cluster.routes.listeners.size, 0);
});

test("a watch keeps its prefix when the caller reuses the buffer", { timeout }, async (t) => {
  const prefix = Buffer.from("a");
  const { streams, nextKey } = await watchFakeNode(t, prefix);
  prefix.write("b");
  streams[0]!.response.end();
  await nextKey();
  assert.equal(streams[1]!.target, streams[0]!.target);
});
