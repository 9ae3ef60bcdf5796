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

/** Runs a handler that throws the error, and checks how the failure is reported. */
async function assertReported(t: TestContext, error: unknown, reason: string, delayMs?: number) {
  const { queue, nack } = mockQueue(t);
  const stop = new AbortController();
  const handle = () => {
    stop.abort();
    throw error;
  };
  await queue.work(handle, { signal: stop.signal }).finished;
  assert.deepEqual(
    nack.mock.calls.map((call) => call.arguments),
    [[{}, { reason, delayMs }]],
  );
}

test("a handler chooses the delay of its retry", async (t) => {
  await assertReported(t, new RetryJobError("busy", { delayMs: 7_000 }), "busy", 7_000);
});

test("a retry is not delayed for longer than the cluster accepts", async (t) => {
  await assertReported(t, new RetryJobError("busy", { delayMs: 2 ** 50 }), "busy", 366 * 24 * 3_600_000);
});

test("an error whose message is no text fails its job", async (t) => {
  await assertReported(t, Object.assign(new Error(), { message: ["bad"] }), "[ 'bad' ]");
  await assertReported(t, Object.assign(new TypeError(), { message: null }), "TypeError");
});

test("the reason of a failed job includes the cause", async (t) => {
  const cause = new AggregateError([new Error("refused at ::1"), new Error("refused at 127.0.0.1")]);
  await assertReported(t, cause, "refused at ::1");
  await assertReported(t, new TypeError("fetch failed", { cause }), "fetch failed: refused at ::1");
  await assertReported(t, new Error("no mail: refused at ::1", { cause }), "no mail: refused at ::1");
  await assertReported(t, new Error("denied", { cause: { token: "secret" } }), "denied");
  await assertReported(t, new AggregateError([{ token: "secret" }]), "AggregateError");
  await assertReported(t, new AggregateError([cause], "all failed"), "all failed: refused at ::1");
});
