import assert from "node:assert/strict";
import { test } from "node:test";
import { checkedValue } from "../src/arguments.js";
import { parseJson, stringifyJson } from "../src/json.js";
import { EVENT_LENGTH_MAX } from "../src/limits.js";
import { EventParser } from "../src/net/event-stream.js";
import { keepPayloads } from "../src/queue/job.js";
import { durationMs, keyPath, time } from "../src/wire.js";

test("events are parsed however their text arrives", () => {
  const text =
    ': hi\nid: 5:16\nretry: 1\n\nevent: put\ndata: {"a":1}\n\n:\n\ndata:x\r\ndata: \u2028\r\nid: 5:17\r\n\r\n';
  for (const size of [1, 7, text.length]) {
    const parser = new EventParser();
    const events = text.match(new RegExp(`.{1,${size}}`, "gs"))!.flatMap((chunk) => parser.push(chunk));
    assert.deepEqual(events, [{ id: "5:16" }, { data: '{"a":1}' }, { id: "5:17", data: "x\n\u2028" }]);
  }
});

test("times after the year 9999 are read as its end", () => {
  for (const ms of [9e15, 2n ** 63n]) assert.equal(time(ms).toISOString(), "9999-12-31T23:59:59.999Z");
});

test("a time to live beyond the safe integers is read as the largest safe integer", () => {
  assert.equal(durationMs(`${2n ** 63n}ms`), Number.MAX_SAFE_INTEGER);
});

test("an endless event is refused", () => {
  assert.throws(() => new EventParser().push("x".repeat(EVENT_LENGTH_MAX + 1)), RangeError);
  assert.throws(() => new EventParser().push("data: x\n".repeat(EVENT_LENGTH_MAX)), RangeError);
});

test("64-bit integers stay exact in JSON", () => {
  const value = { a: [2n ** 63n - 1n, -(2n ** 63n), 2 ** 53 - 1, 2 ** 60, 0.5, null, {}], '"\\': "12345678901234567" };
  assert.deepEqual(parseJson(stringifyJson(value)), value);
});

test("values that JSON can't represent are refused", () => {
  for (const value of [NaN, new Date(), new Map(), [undefined], 2n ** 64n, -(2n ** 63n) - 1n, { toJSON: () => 1 }]) {
    assert.throws(() => stringifyJson({ value }), { kind: "invalid_argument" });
  }
});

test("a value with half a surrogate pair is refused", () => {
  assert.throws(() => checkedValue("x\ud83d"), { kind: "invalid_argument" });
});

test("a JSON payload keeps its bytes", () => {
  const payload = '{ "n": 1.0, "payload": [1e2, "\\u0041]"] }';
  const parsed = parseJson(`{"jobs": [{"payload": ${payload}, "headers": {"payload": "x"}}]}`, keepPayloads);
  assert.deepEqual(parsed, { jobs: [{ payload, headers: { payload: "x" } }] });
});

test("a JSON payload of any type is kept, wherever it is in the job", () => {
  for (const payload of ["null", "18446744073709551616", '"\\\\"', '"\\",}"', "[]", `"${"\\n".repeat(2 ** 20)}"`]) {
    const parsed = parseJson(`{"jobs":[{"payload":${payload}},{"payload": ${payload} ,"n":${2n ** 60n}}]}`, keepPayloads);
    assert.deepEqual(parsed, { jobs: [{ payload }, { payload, n: 2n ** 60n }] });
  }
});

test("no key is taken for a route or a relative path", () => {
  const paths = ["batch", "..", "a/%2F", "\xff\0"].map((key) => keyPath(Buffer.from(key, "latin1")));
  assert.deepEqual(paths, ["/v1/kv/%62atch", "/v1/kv/%2E%2E", "/v1/kv/%61%2F%252F", "/v1/kv/%FF%00"]);
});
