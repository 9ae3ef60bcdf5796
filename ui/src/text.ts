// Formats numbers, times, bytes, events and commands.

import { connection } from "./api";
import type { ClusterEvent } from "./types";

/** Events of one kind within this time are summarized together. */
const GROUP_MS = 2_000;
/** As on the command line, a key with this prefix is in base64. */
export const BASE64 = "base64:";

export function number(value: number | null | undefined): string {
  return value === null || value === undefined ? "-" : Math.round(value).toLocaleString("en");
}

export function counted(count: number, noun: string): string {
  return `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
}

export function milliseconds(micros: number | null | undefined): string {
  if (micros === null || micros === undefined) return "-";
  return `${micros < 10_000 ? (micros / 1_000).toFixed(1) : number(micros / 1_000)} ms`;
}

/** Returns the local time of day, with milliseconds. */
export function clock(at: string | number): string {
  const options = { hour: "2-digit", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3 } as const;
  return new Date(at).toLocaleTimeString("en-GB", options);
}

export function words(code: string): string {
  return code.replaceAll("_", " ");
}

export function toBase64(text: string): string {
  return btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));
}

function base64Bytes(base64: string): Uint8Array {
  return Uint8Array.from(atob(base64.replaceAll("-", "+").replaceAll("_", "/")), (character) => character.charCodeAt(0));
}

/** Returns the bytes of a key or a prefix that a user has typed. Throws if its base64 is invalid. */
export function keyBytes(typed: string): Uint8Array {
  if (!typed.startsWith(BASE64)) return new TextEncoder().encode(typed);
  try {
    return base64Bytes(typed.slice(BASE64.length));
  } catch {
    throw new Error("invalid base64 after base64:; write a key as in base64:/wA=");
  }
}

/** Returns the text of bytes in base64, or null if they are no printable UTF-8. */
export function fromBase64(base64: string): string | null {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(base64Bytes(base64));
    // A text field would change a carriage return.
    return /[\0-\x08\x0b-\x1f\x7f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

/**
 * Returns the shell command that does the same as an action of the page. Its words come from links and from stored data, so they
 * are hostile. Returns an empty text if a word has control characters, which can end a paste in a terminal.
 */
export function command(verb: string, values: string[] = [], options: Record<string, string | true | undefined> = {}): string {
  // In fish, a backslash escapes within single quotes, too.
  const quoted = (word: string) => (/^[\w./:,+@-][\w./:,+@=-]*$/.test(word) ? word : `'${word.replace(/['\\]/g, "'\\$&'")}'`);
  // Also the default URL, because the current context may name another cluster.
  const url = connection.base;
  const flags = Object.entries<string | true | undefined>({ ...options, url }).flatMap(([name, value]) => {
    if (value === undefined || (name === "ns" && value === "default")) return [];
    if (value === true) return [`--${name}`];
    return value.startsWith("-") ? [`--${name}=${value}`] : [`--${name}`, value];
  });
  const rest = values.some((value) => value.startsWith("-")) ? [...flags, "--", ...values] : [...values, ...flags];
  if (rest.some((word) => /[^\P{Cc}\n\t]/u.test(word))) return "";
  return ["clusterkit", verb, ...rest.map(quoted)].join(" ");
}

/** Returns true if a partition got a new leader because the previous leader had failed. */
export function isFailover(event: ClusterEvent): boolean {
  return event.kind === "leader_elected" && event.origin !== "first" && event.origin !== "handover";
}

export function describe(event: ClusterEvent): string {
  const named = (name: string, value?: string) => value && `${name} ${value}`;
  const parts = [
    event.partition !== undefined && `partition-${event.partition}`,
    event.node,
    named("leader", event.leader),
    named("origin", event.origin),
    named("before", event.previous),
    named("in sync:", event.in_sync?.join(" ")),
    named("from", event.source),
    named("to", event.target),
    event.stage,
    event.arrived !== undefined && (event.arrived ? "arrived" : "given up"),
  ];
  return parts.filter(Boolean).join(", ");
}

/** Groups similar events of different partitions. Returns at most `count` groups, newest first. */
export function summarize(events: ClusterEvent[], count: number): { event: ClusterEvent; text: string }[] {
  const groups: ClusterEvent[][] = [];
  for (const event of events.toReversed()) {
    const isSimilar = ([first]: ClusterEvent[]) =>
      event.partition !== undefined &&
      (["kind", "node", "previous"] as const).every((field) => first![field] === event[field]) &&
      Date.parse(first!.at) - Date.parse(event.at) < GROUP_MS;
    const group = groups.find(isSimilar);
    if (group) group.push(event);
    else if (groups.length < count) groups.push([event]);
  }
  return groups.map((group) => {
    const event = group[0]!;
    const partitions = counted(new Set(group.map((member) => member.partition)).size, "partition");
    const about = event.previous ? `, before led by ${event.previous}` : event.node ? ` on ${event.node}` : "";
    return { event, text: group.length === 1 ? describe(event) : partitions + about };
  });
}
