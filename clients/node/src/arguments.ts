// Checks of the arguments that callers pass.

import { InvalidArgumentError, TooLargeError } from "./errors.js";
import { KEY_BYTES_MAX, TIMER_MAX_MS, VALUE_BYTES_MAX } from "./limits.js";

/** Bytes, or text that is sent as UTF-8. The bytes aren't copied: don't change them until the call has ended. */
export type Bytes = string | Uint8Array;

export function toBuffer(name: string, bytes: Bytes, bytesMax = Infinity): Buffer {
  if (typeof bytes !== "string" && !ArrayBuffer.isView(bytes)) {
    throw new InvalidArgumentError(`the ${name} isn't a string or a Uint8Array; encode objects with JSON.stringify`);
  }
  // UTF-8 has the same replacement for all lone surrogates, so different strings would become equal.
  if (typeof bytes === "string" && !bytes.isWellFormed()) {
    throw new InvalidArgumentError(`the ${name} has half a surrogate pair; use toWellFormed, or pass a Uint8Array`);
  }
  const buffer =
    typeof bytes === "string" ? Buffer.from(bytes) : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  if (buffer.length > bytesMax) {
    throw new TooLargeError(`the ${name} has ${buffer.length} bytes; use at most ${bytesMax}`);
  }
  return buffer;
}

/** Refuses options of other methods, which the type checker accepts in a variable. A write must not ignore them. */
export function refuseOptions(options: object | undefined, names: readonly string[], advice: string): void {
  const isSet = (name: string) => ((options as Record<string, unknown> | undefined)?.[name] ?? false) !== false;
  const name = names.find(isSet);
  if (name !== undefined) throw new InvalidArgumentError(`this method doesn't support ${name}; omit it, or ${advice}`);
}

export function checkedPrefix(prefix: Bytes, name = "prefix"): Buffer {
  return toBuffer(name, prefix, KEY_BYTES_MAX);
}

export function checkedKey(key: Bytes): Buffer {
  const buffer = checkedPrefix(key, "key");
  if (buffer.length === 0) throw new InvalidArgumentError("the key is empty; use at least one byte");
  return buffer;
}

export function checkedValue(value: Bytes): Buffer {
  return toBuffer("value", value, VALUE_BYTES_MAX);
}

/** Returns the items of a batch. Strings and bytes are iterable too, but their characters aren't meant as items. */
export function checkedList<T>(items: Iterable<T>, expected: string, isItem = (_item: T) => true): T[] {
  const isList = typeof items === "object" && items !== null && Symbol.iterator in items && !ArrayBuffer.isView(items);
  const list = isList ? [...items] : undefined;
  if (list?.every(isItem)) return list;
  throw new InvalidArgumentError(`the batch has the wrong shape; pass an array of ${expected}`);
}

export function checkedCount(name: string, count: number): number {
  if (Number.isSafeInteger(count) && count >= 1) return count;
  throw new InvalidArgumentError(`${name} is ${count}; use an integer of at least 1`);
}

export function checkedInteger(name: string, value: number | bigint): bigint {
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return BigInt(value);
  throw new InvalidArgumentError(`${name} is ${value}; use a safe integer or a bigint`);
}

/** Rounds a duration up to whole milliseconds, so that nothing expires early. */
export function checkedMs(name: string, ms: number, maxMs = Number.MAX_SAFE_INTEGER): number {
  if (typeof ms === "number" && ms >= 0 && ms <= maxMs) return Math.ceil(ms);
  throw new InvalidArgumentError(`${name} is ${ms}; use 0 to ${maxMs} milliseconds`);
}

export function checkedDeadline(ms: number): number {
  return checkedMs("deadlineMs", ms, TIMER_MAX_MS);
}
