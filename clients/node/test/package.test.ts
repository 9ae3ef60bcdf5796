import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import * as required from "clusterkit";

const { Client } = required;
const seeds = "http://127.0.0.1:1";

test("import and require load the same classes", async () => {
  const imported = await import("clusterkit");
  assert.equal(imported.Client, Client);
  for (const [name, value] of Object.entries(require("clusterkit"))) assert.equal(Reflect.get(imported, name), value);
});

test("a client doesn't show its token", () => {
  const shown = inspect(new Client({ seeds, token: "ck_secret" }), { depth: null, showHidden: true });
  assert.doesNotMatch(shown, /secret/);
});

test("a seed must be an address with a port", () => {
  for (const seed of ["", "node-1", "ftp://node-1:80", "http://node-1:80/ui", "ann@node-1:80", "node-1:65536"]) {
    assert.throws(() => new Client({ seeds: seed }), required.InvalidArgumentError, seed);
  }
});

test("credentials in the environment apply only to the seeds in the environment", (t) => {
  process.env["CK_TOKEN"] = "not a token";
  t.after(() => delete process.env["CK_TOKEN"]);
  assert.throws(() => new Client(), /the token/);
  assert.doesNotThrow(() => new Client({ seeds }));
});

test("a write that is cancelled before it is sent rejects with the reason", async () => {
  const signal = AbortSignal.abort(new Error("enough"));
  await assert.rejects(new Client({ seeds }).kv.set("a", "x", { signal }), (error) => error === signal.reason);
});

test("a disposed client refuses calls", async () => {
  const client = new Client({ seeds });
  await client[Symbol.asyncDispose]();
  await assert.rejects(client.kv.get("a"), { code: "client_closed" });
});
