import { InvalidArgumentError } from "./errors.js";
import { stringifyJson, type Unchecked } from "./json.js";
import type { Call } from "./net/call.js";
import type { Cluster } from "./net/cluster.js";
import type { Reply } from "./net/reply.js";
import type { ReadOptions, WriteOptions } from "./options.js";
import { count, integer, list } from "./wire.js";

type Settings = ReadOptions & WriteOptions;

/** A cluster together with the options for calls: what the handles of all services have in common. */
export class Scope {
  readonly cluster: Cluster;
  readonly settings: Settings;

  constructor(cluster: Cluster, settings: Settings = {}) {
    const { namespace } = settings;
    if (namespace !== undefined && (typeof namespace !== "string" || !/^[\w.-]{1,64}$/.test(namespace))) {
      throw new InvalidArgumentError("invalid namespace; use 1 to 64 ASCII letters, digits, `.`, `_` and `-`");
    }
    this.cluster = cluster;
    this.settings = settings;
  }

  /** Returns a scope in which the options that are defined in `overrides` replace those of this one. */
  with(overrides: Settings | undefined): Scope {
    if (overrides === undefined) return this;
    const defined = Object.entries(overrides).filter(([, value]) => value !== undefined);
    return new Scope(this.cluster, { ...this.settings, ...Object.fromEntries(defined) });
  }

  /** The parameter `ack` of a write of keys, or undefined for the default. */
  get ack(): string | undefined {
    const { ack = "quorum" } = this.settings;
    if (ack !== "quorum" && ack !== "all") {
      throw new InvalidArgumentError(`ack is ${ack}; use "quorum" or "all", or call setUnconfirmed`);
    }
    return ack === "all" ? ack : undefined;
  }

  run(call: Call): Promise<Reply> {
    return this.cluster.run({ ...call, query: { ns: this.settings.namespace, ...call.query } }, this.settings);
  }

  /** Like `reply.json`, for a response about many keys. Later session reads reflect the offsets in its `places`. */
  jsonWithPlaces<T>(reply: Reply, decode: (body: Unchecked) => T): T {
    return reply.json((body) => {
      for (const { partition, index } of list(body.places ?? [])) {
        this.cluster.routes.noteIndex(count(partition), integer(index));
      }
      return decode(body);
    });
  }

  /** Executes a call with a JSON body. */
  post(call: Omit<Call, "method">, body: object): Promise<Reply> {
    const headers = { "content-type": "application/json" };
    return this.run({ ...call, method: "POST", headers, body: Buffer.from(stringifyJson(body)) });
  }
}
