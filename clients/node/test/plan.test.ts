import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { BUDGET_RETRIES_MAX, SESSION_WINDOW, SESSIONS_PER_PARTITION_MAX } from "../src/limits.js";
import { AttemptLog } from "../src/net/attempt-log.js";
import { SessionPool } from "../src/net/session-pool.js";
import { CircuitBreaker } from "../src/plan/breaker.js";
import { RetryBudget } from "../src/plan/budget.js";
import { partitioner } from "../src/plan/key-hash.js";
import { backoffMs, RetryPolicy } from "../src/plan/retry-policy.js";
import { Session } from "../src/plan/session.js";

function vectors(name: string): any[] {
  const { cases } = JSON.parse(readFileSync(`../../proto/vectors/${name}.json`, "utf8"));
  assert.notEqual(cases.length, 0);
  return cases;
}

function emptyBudget(): RetryBudget {
  const budget = new RetryBudget(0);
  for (let retry = 0; retry < BUDGET_RETRIES_MAX; retry++) assert.equal(budget.take(0), 0);
  return budget;
}

function openBreaker(): CircuitBreaker {
  const breaker = new CircuitBreaker();
  for (let failure = 0; failure < 3; failure++) {
    assert.ok(breaker.admits(0));
    breaker.failed(0);
  }
  return breaker;
}

test("keys are in the partitions of the shared vectors", () => {
  for (const { key_utf8, key_hex, partitions } of vectors("key_hash")) {
    const key = key_utf8 === undefined ? Buffer.from(key_hex, "hex") : Buffer.from(key_utf8);
    for (const [count, byAlgorithm] of Object.entries<object>(partitions)) {
      for (const [algorithm, partition] of Object.entries(byAlgorithm)) {
        const expected = algorithm === "xxh3-64" ? undefined : partition;
        assert.equal(partitioner(algorithm, Number(count))?.(key), expected, `${algorithm} ${key.toString("hex")}`);
      }
    }
  }
});

test("backoffs are those of the shared vectors", () => {
  for (const { earlier, random, delay_ms } of vectors("backoff")) assert.equal(backoffMs(earlier, random), delay_ms);
});

test("a request that isn't repeatable is retried only if it wasn't executed", () => {
  const policy = new RetryPolicy(false);
  assert.equal(policy.next({ type: "failed", retryAfterMs: 1_000 }, 1), 1_025);
  assert.equal(policy.next({ type: "failed", maybeExecuted: true }, 1), "give_up");
});

test("an empty budget is refilled by time", () => {
  const budget = emptyBudget();
  assert.deepEqual([budget.take(40), budget.take(100), budget.take(100)], [60, 0, 100]);
});

test("an empty budget is refilled by ten calls, and by returned retries", () => {
  const budget = emptyBudget();
  for (let call = 0; call < 10; call++) budget.earn();
  budget.giveBack(1);
  assert.deepEqual([budget.take(0), budget.take(0), budget.take(0)], [0, 0, 100]);
});

test("an open breaker admits one probe, and a response closes it", () => {
  const breaker = openBreaker();
  assert.deepEqual([breaker.admits(249), breaker.admits(250)], [false, true]);
  breaker.sent(250);
  assert.equal(breaker.admits(251), false);
  breaker.answered();
  assert.equal(breaker.admits(251), true);
});

test("each failed probe doubles the block, up to 5 s", () => {
  const breaker = openBreaker();
  for (const ms of [500, 1_000, 2_000, 4_000, 5_000, 5_000]) {
    breaker.sent(5_000);
    breaker.failed(0);
    assert.deepEqual([breaker.admits(ms - 1), breaker.admits(ms)], [false, true]);
  }
});

test("the oldest number in use limits the window of a session", () => {
  const session = new Session("1.1");
  for (let number = 1; number <= SESSION_WINDOW; number++) assert.equal(session.claim(), number);
  session.release(2);
  assert.equal(session.claim(), undefined);
  session.release(1);
  assert.deepEqual([session.claim(), session.claim(), session.claim()], [49, 50, undefined]);
});

test("a write waits while the windows of all sessions are full", async () => {
  const pool = new SessionPool();
  let opened = 0;
  const claim = () => pool.claim(async () => `1.${++opened}`, new AbortController().signal);
  const [first] = await Promise.all(Array.from({ length: SESSION_WINDOW * SESSIONS_PER_PARTITION_MAX }, claim));
  const waiting = claim();
  pool.release(first!);
  const { session, number } = await waiting;
  assert.deepEqual([opened, session.name, number], [SESSIONS_PER_PARTITION_MAX, "1.1", SESSION_WINDOW + 1]);
});

test("an unknown outcome does not advise a retry", () => {
  const log = new AttemptLog();
  log.note("a:1", "no leader; try again");
  assert.match(log.outcomeUnknown({ isSweep: false }).message, /a:1: no leader; read the data/);
  assert.match(log.outcomeUnknown({ isSweep: true }).message, /a:1: no leader; the deletion may be/);
});
