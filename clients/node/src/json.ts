// JSON that keeps 64-bit integers exact. `JSON.parse` alone rounds them.

import { InvalidArgumentError } from "./errors.js";

/** A parsed document that hasn't been checked yet. The functions in `wire.ts` check its fields. */
export type Unchecked = any;

/** Selects members whose value is returned as its source text. The members of the root have depth 1. */
export type KeepSource = (name: string, depth: number) => boolean;

/** Strings and punctuation, which are all that determines the structure of a document. */
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]/g;

/** Parses JSON. Integers outside the safe range of `number` become a `bigint`. */
export function parseJson(text: string, keepSource?: KeepSource): Unchecked {
  if (keepSource !== undefined) {
    JSON.parse(text); // `quoteMembers` needs valid JSON.
    text = quoteMembers(text, keepSource);
  }
  // A reviver is slow, and all integers with fewer digits are safe.
  return JSON.parse(text, /\d{16}/.test(text) ? reviveInteger : undefined);
}

function reviveInteger(_name: string, value: unknown, { source = "" }: { source?: string } = {}): unknown {
  return !Number.isSafeInteger(value) && /^-?\d+$/.test(source) ? BigInt(source) : value;
}

/** Replaces selected values with strings of their source text. A reviver doesn't get the source of objects and arrays. */
function quoteMembers(text: string, keepSource: KeepSource): string {
  let quoted = "";
  let copiedLength = 0;
  let previous = "";
  let depth = 0;
  let keptDepth: number | undefined;
  for (const { 0: token, index } of text.matchAll(TOKENS)) {
    if (keptDepth === undefined && token === ":" && keepSource(JSON.parse(previous), depth)) {
      quoted += text.slice(copiedLength, index + 1);
      copiedLength = index + 1;
      keptDepth = depth;
    } else if (keptDepth === depth && (token === "," || token === "}")) {
      quoted += JSON.stringify(text.slice(copiedLength, index).trim());
      copiedLength = index;
      keptDepth = undefined;
    }
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    previous = token;
  }
  return quoted + text.slice(copiedLength);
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
