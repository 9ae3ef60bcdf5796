// The hash functions that map keys to partitions, as defined by proto/vectors/key_hash.json.

import { createHash } from "node:crypto";

const SLOT_COUNT = 16_384;

/** Returns the text between the first `{` and the next `}`, or the whole key if there is none. */
export function hashTag(key: Buffer): Buffer {
  const open = key.indexOf("{");
  const close = open < 0 ? -1 : key.indexOf("}", open);
  return close > open + 1 ? key.subarray(open + 1, close) : key;
}

/** Returns the function that maps a key to its partition. Undefined if this client lacks the algorithm. */
export function partitioner(algorithm: string, partitionCount: number): ((key: Buffer) => number) | undefined {
  if (partitionCount < 1) return undefined;
  switch (algorithm) {
    case "crc16-slots":
      return (key) => Math.floor(((crc16(hashTag(key)) % SLOT_COUNT) * partitionCount) / SLOT_COUNT);
    case "fnv1a32":
      return (key) => fnv1a32(hashTag(key)) % partitionCount;
    case "md5-be32":
      return (key) => createHash("md5").update(hashTag(key)).digest().readUInt32BE() % partitionCount;
    case "sha256-be32":
      return (key) => createHash("sha256").update(hashTag(key)).digest().readUInt32BE() % partitionCount;
    default:
      return undefined;
  }
}

/** CRC-16/XMODEM. */
function crc16(bytes: Buffer): number {
  let crc = 0;
  for (const byte of bytes) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff;
  }
  return crc;
}

function fnv1a32(bytes: Buffer): number {
  return bytes.reduce((hash, byte) => Math.imul(hash ^ byte, 0x01000193), 0x811c9dc5) >>> 0;
}
