// JSON that keeps 64-bit integers exact. `JSON.parse` rounds them, and in Node.js 20 a reviver can't see the digits.

import { InvalidArgumentError } from "./errors.js";

/** A parsed document that hasn't been checked yet. The functions in `wire.ts` check its fields. */
export type Unchecked = any;

/** Selects members whose value is returned as its source text. The members of the root have depth 1. */
export type KeepSource = (name: string, depth: number) => boolean;

/** Parses JSON. Integers outside the safe range of `number` become a `bigint`. */
export function parseJson(text: string, keepSource?: KeepSource): Unchecked {
  const parsed: unknown = JSON.parse(text);
  return keepSource !== undefined || /\d{16}/.test(text) ? parseValidJson(text, keepSource) : parsed;
}

function parseValidJson(text: string, keepSource?: KeepSource): unknown {
  const separators = /[\s,:]*/y;
  const literal = /[^\s,\]}]+/y;
  let at = 0;

  function match(pattern: RegExp): string {
    pattern.lastIndex = at;
    const found = pattern.exec(text)?.[0] ?? "";
    at += found.length;
    return found;
  }

  function peek(): string | undefined {
    match(separators);
    return text[at];
  }

  function string(): string {
    const start = at++;
    while (text[at] !== '"') at += text[at] === "\\" ? 2 : 1;
    return JSON.parse(text.slice(start, ++at));
  }

  function items<T>(end: string, item: () => T): T[] {
    const found: T[] = [];
    at++;
    while (peek() !== end) found.push(item());
    at++;
    return found;
  }

  function member(depth: number): [string, unknown] {
    const name = string();
    peek();
    const start = at;
    const parsed = value(depth);
    return [name, keepSource?.(name, depth) ? text.slice(start, at) : parsed];
  }

  function value(depth: number): unknown {
    const first = peek();
    if (first === '"') return string();
    if (first === "[") return items("]", () => value(depth + 1));
    if (first === "{") return Object.fromEntries(items("}", () => member(depth + 1)));
    const source = match(literal);
    return /^-?\d+$/.test(source) && !Number.isSafeInteger(Number(source)) ? BigInt(source) : JSON.parse(source);
  }

  return value(0);
}

/** Writes JSON, with a `bigint` as an integer. Refuses values that `JSON.stringify` would change silently. */
export function stringifyJson(value: unknown): string {
  if (typeof value === "bigint") {
    if (value >= -(2n ** 63n) && value < 2n ** 64n) return value.toString();
    throw new InvalidArgumentError(`the integer ${value} has more than 64 bits; convert it to text`);
  }
  if (typeof value === "number" && Number.isFinite(value)) {
    // Without an exponent, the node would take a large float for an exact integer.
    return Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : value.toString();
  }
  if (value === null || typeof value === "string" || typeof value === "boolean") return JSON.stringify(value);
  if (Array.isArray(value)) return `[${Array.from(value, stringifyJson).join(",")}]`;
  const type = Object.prototype.toString.call(value);
  if (type !== "[object Object]") {
    const shown = typeof value === "number" ? value : type;
    throw new InvalidArgumentError(`JSON can't represent ${shown}; convert it to text or a finite number`);
  }
  if (typeof (value as { toJSON?: unknown }).toJSON === "function") {
    throw new InvalidArgumentError("an object has a `toJSON` method, which isn't called; pass the result of that method");
  }
  const members = Object.entries(value as object).filter(([, member]) => member !== undefined);
  return `{${members.map(([name, member]) => `${JSON.stringify(name)}:${stringifyJson(member)}`).join(",")}}`;
}
