// Encodes the parts of requests, and checks the fields of responses. A field of the wrong type throws a `TypeError`,
// which `Reply.decode` turns into a `ProtocolError`.

import type { Unchecked } from "./json.js";

/** Parameters of a request. Those that are undefined are left out. */
export type Query = Record<string, string | number | bigint | true | Buffer | undefined>;

const UNIT_MS: Record<string, number> = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000 };

function escapeCharacter(character: string): string {
  return `%${character.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`;
}

export function percentEncode(bytes: Buffer): string {
  return bytes.toString("latin1").replace(/[^\w~-]/g, escapeCharacter);
}

/** Returns the path of a key. The first byte is always escaped, so that no key is taken for a route. */
export function keyPath(key: Buffer): string {
  return `/v1/kv/${escapeCharacter(key.toString("latin1", 0, 1))}${percentEncode(key.subarray(1))}`;
}

export function withQuery(path: string, query: Query): string {
  const parameters = Object.entries(query)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}=${percentEncode(Buffer.isBuffer(value) ? value : Buffer.from(String(value)))}`);
  return parameters.length === 0 ? path : `${path}?${parameters.join("&")}`;
}

export function formatDuration(ms: number): string {
  return ms % 1_000 === 0 ? `${ms / 1_000}s` : `${ms}ms`;
}

function expect<T>(holds: boolean, value: Unchecked, expected: string): T {
  if (holds) return value;
  throw new TypeError(`expected ${expected}, found ${typeof value}`);
}

export function text(value: unknown): string {
  return expect(typeof value === "string", value, "text");
}

export function flag(value: unknown): boolean {
  return expect(typeof value === "boolean", value, "a boolean");
}

export function count(value: unknown): number {
  return expect(Number.isSafeInteger(value), value, "a safe integer");
}

export function list(value: unknown, length?: number): Unchecked[] {
  const holds = Array.isArray(value) && value.length === (length ?? value.length);
  return expect(holds, value, length === undefined ? "a list" : `a list of ${length} items`);
}

export function integer(value: unknown): bigint {
  return typeof value === "bigint" ? value : BigInt(count(value));
}

export function base64(value: unknown): Buffer {
  return Buffer.from(text(value), "base64");
}

/** The end of the year 9999, which nodes send as the text for all later times. */
const TIME_MAX_MS = 253_402_300_799_999;

export function time(value: unknown): Date {
  const isNumber = typeof value === "number" || typeof value === "bigint";
  const date = new Date(isNumber ? Math.min(Number(value), TIME_MAX_MS) : text(value));
  return expect(!Number.isNaN(date.getTime()), date, "a time");
}

export function durationMs(value: unknown): number {
  const [, amount, unit = ""] = /^(\d+)([a-z]+)$/.exec(text(value)) ?? [];
  return count(Math.min(Number(amount) * (UNIT_MS[unit] ?? NaN), Number.MAX_SAFE_INTEGER));
}

/** Returns the key of an entry or change, which is either text or base64. */
export function keyOf(fields: Unchecked): Buffer {
  return fields.key === undefined ? base64(fields.key_base64) : Buffer.from(text(fields.key));
}

export function optional<T>(value: unknown, decode: (value: unknown) => T): T | undefined {
  return value === undefined || value === null ? undefined : decode(value);
}
