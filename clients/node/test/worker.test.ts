// Workers of a queue whose calls are mocked.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Client } from "../src/client.js";
import { RetryJobError } from "../src/queue/worker.js";

/** Returns a queue that always has a job, and the mocks of its calls. */
function mockQueue(t: TestContext) {
  const client = new Client({ seeds: "http://127.0.0.1:1", deadlineMs: 1 });
  t.after(() => client.close());
  const queue = client.queue("q");
  t.mock.method(queue, "with", () => queue);
  const lease = t.mock.method(queue, "lease", async () => [{}]);
  return { queue, lease, nack: t.mock.method(queue, "nack", async () => {}) };
}

test("a worker that is stopped at once leases no job", async (t) => {
  const { queue, lease } = mockQueue(t);
  await queue.work(() => assert.fail()).stop();
  assert.equal(lease.mock.callCount(), 0);
});

test("a handler chooses the delay of its retry", async (t) => {
  const { queue, nack } = mockQueue(t);
  const stop = new AbortController();
  const handle = () => {
    stop.abort();
    throw new RetryJobError("busy", { delayMs: 7_000 });
  };
  await queue.work(handle, { signal: stop.signal }).finished;
  assert.deepEqual(
    nack.mock.calls.map((call) => call.arguments),
    [[{}, { reason: "busy", delayMs: 7_000 }]],
  );
});
