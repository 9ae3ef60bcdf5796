import assert from "node:assert/strict";
import dns from "node:dns";
import { test } from "node:test";
import { LOOKUPS_PER_HOST_MAX } from "../src/limits.js";
import { Transport } from "../src/net/transport.js";

test("lookups don't pile up while DNS hangs", async (context) => {
  const hanging: ((error: Error) => void)[] = [];
  context.mock.method(dns, "lookup", (_name: string, _options: object, callback: () => void) => hanging.push(callback));
  const transport = new Transport({ isTls: false, ca: undefined, idleMax: 1 });
  const request = { method: "GET", path: "/", headers: {}, timeoutMs: 60_000 };
  const send = () => transport.send("node.invalid:8080", request, new AbortController().signal);
  for (const outage of ["first", "second"]) {
    const attempts = Array.from({ length: 10 }, send);
    assert.equal(hanging.length, LOOKUPS_PER_HOST_MAX);
    for (const fail of hanging.splice(0)) fail(new Error(outage));
    for (const result of await Promise.all(attempts)) {
      assert.deepEqual(result, { failure: `could not connect (${outage})`, wasSent: false });
    }
  }
});
