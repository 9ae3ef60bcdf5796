// Reads and writes of many keys.

import { isUtf8 } from "node:buffer";
import { type Bytes, checkedKey, checkedValue } from "../arguments.js";
import { ClusterKitError, TooLargeError } from "../errors.js";
import type { Unchecked } from "../json.js";
import { BATCH_BYTES_MAX, BATCH_KEYS_MAX, BATCH_REQUESTS_MAX } from "../limits.js";
import { problemOf, type Reply, refusal } from "../net/reply.js";
import type { Scope } from "../scope.js";
import { Semaphore } from "../wait-queue.js";
import { flag, integer, list } from "../wire.js";
import { type Entry, entryOf } from "./entry.js";

const PATH = "/v1/kv/batch";

interface Operation {
  key: Buffer;
  value?: Buffer;
}

/** How to execute the operations of one call. */
interface Plan<Input, Result> {
  /** Checks an input. */
  operation(input: Input): Operation;
  /** Returns what operations must have in common to share a request. Undefined if the operation can't share one. */
  destination(key: Buffer): string | number | undefined;
  alone(operation: Operation): Promise<Result>;
  together(operations: Operation[]): Promise<Reply>;
  decode(result: Unchecked): Result;
  /** True to repeat an operation alone if it has failed in a batch. */
  repeatsAlone: boolean;
}

export async function getMany(scope: Scope, keys: Bytes[], get: (key: Buffer) => Promise<Entry | undefined>) {
  const topology = await scope.cluster.topology(scope.settings);
  const leaderOf = (key: Buffer) => scope.cluster.routes.leader(topology.partitionOf(key));
  return execute(scope, keys, {
    operation: (key) => ({ key: checkedKey(key) }),
    // A batch is linearizable. With `any`, each key is read alone, so that any replica can respond.
    destination: (key) => (scope.settings.read === "any" ? undefined : (leaderOf(key) ?? "any node")),
    alone: ({ key }) => get(key),
    together: (operations) =>
      scope.post(
        { kind: "read", path: PATH, node: leaderOf(operations[0]!.key) },
        { atomic: false, operations: operations.map(encode) },
      ),
    decode: ({ entry }) => (flag(entry.found) ? entryOf(entry) : undefined),
    // The error may be temporary, or only concern the size of the batch.
    repeatsAlone: true,
  });
}

export async function setMany(
  scope: Scope,
  pairs: (readonly [Bytes, Bytes])[],
  set: (key: Buffer, value: Buffer) => Promise<bigint>,
) {
  const topology = await scope.cluster.topology(scope.settings);
  return execute(scope, pairs, {
    operation: ([key, value]) => ({ key: checkedKey(key), value: checkedValue(value) }),
    destination: (key) => topology.partitionOf(key),
    alone: ({ key, value }) => set(key, value!),
    together: (operations) =>
      scope.post(
        { kind: "write", path: PATH, query: { ack: scope.ack }, key: operations[0]!.key },
        { atomic: true, operations: operations.map(encode) },
      ),
    decode: ({ version }) => integer(version),
    repeatsAlone: false,
  });
}

/** The operations of one request, with their positions in the call. */
interface Group {
  positions: number[];
  operations: Operation[];
  bytes: number;
}

async function execute<Input, Result>(scope: Scope, inputs: Input[], plan: Plan<Input, Result>) {
  const results = new Array<PromiseSettledResult<Result>>(inputs.length);
  const groups: Group[] = [];
  const openGroups = new Map<unknown, Group>();
  for (const [position, input] of inputs.entries()) {
    try {
      const operation = plan.operation(input);
      const destination = plan.destination(operation.key);
      const bytes = operation.key.length + (operation.value?.length ?? 0);
      let group = destination === undefined ? undefined : openGroups.get(destination);
      if (group === undefined || group.operations.length >= BATCH_KEYS_MAX || group.bytes + bytes > BATCH_BYTES_MAX) {
        group = { positions: [], operations: [], bytes: 0 };
        groups.push(group);
        openGroups.set(destination, group);
      }
      group.positions.push(position);
      group.operations.push(operation);
      group.bytes += bytes;
    } catch (reason) {
      results[position] = rejected(reason);
    }
  }
  const requests = new Semaphore(BATCH_REQUESTS_MAX);
  const run = async ({ positions, operations }: Group) => {
    const settled = await requests
      .run(() => send(scope, operations, plan))
      .catch((error) => positions.map(() => rejected(error)));
    positions.forEach((position, at) => (results[position] = settled[at]!));
  };
  await Promise.all(groups.map(run));
  return results;
}

async function send<Result>(scope: Scope, operations: Operation[], plan: Plan<never, Result>) {
  if (operations.length === 1) return Promise.allSettled(operations.map(plan.alone));
  const reply = await plan.together(operations);
  const settle = (result: Unchecked): PromiseSettledResult<Result> =>
    result.error
      ? rejected(refusal(problemOf(result.error, 409, reply.requestId)))
      : { status: "fulfilled", value: plan.decode(result) };
  const results = scope.jsonWithPlaces(reply, (body) => list(body.results, operations.length).map(settle));
  // After one key has used up its deadline, the others get its error, so that the deadlines don't add up.
  let failure: PromiseRejectedResult | undefined;
  for (const [at, operation] of operations.entries()) {
    const first = results[at];
    if (!plan.repeatsAlone || first?.status !== "rejected") continue;
    if (failure !== undefined && !(first.reason instanceof TooLargeError)) {
      results[at] = failure;
      continue;
    }
    const [result] = await Promise.allSettled([plan.alone(operation)]);
    if (result.status === "rejected" && result.reason instanceof ClusterKitError && result.reason.retryable) {
      failure = result;
    }
    results[at] = result;
  }
  return results;
}

/** Values are always in base64, because the escapes of JSON can make text six times as large. */
function encode({ key, value }: Operation): object {
  const name = isUtf8(key) ? { key: key.toString() } : { key_base64: key.toString("base64") };
  return { op: value === undefined ? "get" : "put", ...name, value_base64: value?.toString("base64") };
}

function rejected(reason: unknown): PromiseRejectedResult {
  return { status: "rejected", reason };
}
