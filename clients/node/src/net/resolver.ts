// Limits the lookups of host names. They can't be cancelled and share a few threads with the application, so during a DNS
// outage, one lookup for each attempt would block the application's own lookups, and its exit, for minutes.

import dns from "node:dns";
import type { LookupFunction } from "node:net";
import { LOOKUPS_PER_HOST_MAX } from "../limits.js";

type Callback = Parameters<LookupFunction>[2];

/** The lookups in progress, by their arguments, and the callers that wait for the next result. */
const pending = new Map<string, { count: number; callbacks: Callback[] }>();

/** Like `dns.lookup`, but concurrent callers share results. */
export const lookup: LookupFunction = (name, options, callback) => {
  const key = JSON.stringify([name, options]);
  const host = pending.get(key) ?? { count: 0, callbacks: [] };
  if (host.count < LOOKUPS_PER_HOST_MAX) {
    // A replacement of `dns.lookup` may call back at once, before the caller is registered below.
    dns.lookup(name, options, (...result) =>
      process.nextTick(() => {
        if (--host.count === 0) pending.delete(key);
        for (const waiting of host.callbacks.splice(0)) waiting(...result);
      }),
    );
    host.count++;
  }
  host.callbacks.push(callback);
  pending.set(key, host);
};
