import type { Unchecked } from "../json.js";
import { base64, integer, optional, time } from "../wire.js";

/** A value with its version and expiry. */
export interface Entry {
  /** The value. */
  value: Buffer;
  /** The version, which each write of the key increases. Versions of different keys can't be compared. */
  version: bigint;
  /** When the key expires, by the clocks of the nodes. Undefined if it doesn't. */
  expiresAt: Date | undefined;
}

/** An entry with its key. */
export interface ScanEntry extends Entry {
  /** The key. */
  key: Buffer;
}

export function entryOf(fields: Unchecked): Entry {
  const expiresAt = optional(fields.expires_at_ms ?? fields.expires_at, time);
  return { value: base64(fields.value_base64), version: integer(fields.version), expiresAt };
}
