import * as args from "../arguments.js";
import type { Bytes } from "../arguments.js";
import { InvalidArgumentError, VersionMismatchError } from "../errors.js";
import type { Unchecked } from "../json.js";
import { PAGE_ENTRIES_MAX } from "../limits.js";
import type { Call } from "../net/call.js";
import { messageOf, type Reply } from "../net/reply.js";
import type { ReadOptions, ServiceOptions, WriteOptions } from "../options.js";
import type { Scope } from "../scope.js";
import * as wire from "../wire.js";
import { getMany, setMany } from "./batch.js";
import { type Entry, entryOf, type ScanEntry } from "./entry.js";
import { Watch } from "./watch.js";

/** Options of {@link Kv.delete}. */
export interface DeleteOptions extends WriteOptions {
  /** Writes only if the key has this version. Otherwise the call fails with a `VersionMismatchError`. */
  ifVersion?: bigint | undefined;
}

/** Options of {@link Kv.set}. At most one condition can be set. */
export interface SetOptions extends DeleteOptions {
  /** Time to live. Without it and `keepTtl`, the key doesn't expire. */
  ttlMs?: number | undefined;
  /** Keeps the previous expiry of the key. Can't be combined with `ttlMs`. */
  keepTtl?: boolean | undefined;
  /** Writes only if the key doesn't exist. Otherwise the call fails with an `AlreadyExistsError`. */
  ifAbsent?: boolean | undefined;
  /** Writes only if the key exists. Otherwise the call fails with a `VersionMismatchError`. */
  ifExists?: boolean | undefined;
}

/** Options of {@link Kv.scan} and {@link Kv.keys}. The deadline applies to each page. */
export interface ScanOptions extends ReadOptions {
  /** Maximum number of entries that one request fetches. Default and maximum: 1,000. */
  pageEntries?: number | undefined;
}

const CONDITIONS = ["ifVersion", "ifAbsent", "ifExists"] satisfies (keyof SetOptions)[];
const SET_OPTIONS = [...CONDITIONS, "ttlMs", "keepTtl"] satisfies (keyof SetOptions)[];

/**
 * The key-value store. A key has 1 to 4,096 bytes, a value at most 4 MiB. Keys with the same text in braces, such as
 * `{user1}.name` and `{user1}.mail`, are in the same partition. A write takes effect once, even if it is retried.
 */
export class Kv {
  readonly #scope: Scope;

  /** @internal */
  constructor(scope: Scope) {
    this.#scope = scope;
  }

  /** Returns a handle whose calls have these options by default, such as another namespace. */
  with(defaults: ReadOptions & WriteOptions): Kv {
    return new Kv(this.#plainScope(defaults));
  }

  /** Returns the entry of a key, or undefined if the key doesn't exist. */
  async get(key: Bytes, options?: ReadOptions): Promise<Entry | undefined> {
    const reply = await this.#read(key, "GET", "", options);
    if (reply.isMissing) return undefined;
    return reply.decode(({ body, headers }) => ({
      value: body,
      version: wire.integer(reply.integer("etag")),
      expiresAt: wire.optional(headers["ck-expires-at"], wire.time),
    }));
  }

  /** Returns true if a key exists. */
  async exists(key: Bytes, options?: ReadOptions): Promise<boolean> {
    const reply = await this.#read(key, "HEAD", "", options);
    if (reply.isMissing) return false;
    // A response without a version comes from another route, because a proxy has changed the path.
    reply.decode(() => wire.integer(reply.integer("etag")));
    return true;
  }

  /** Returns the milliseconds until a key expires: `Infinity` if it never does, undefined if it doesn't exist. */
  async ttl(key: Bytes, options?: ReadOptions): Promise<number | undefined> {
    const reply = await this.#read(key, "GET", "/ttl", options);
    return reply.isMissing ? undefined : reply.json((body) => wire.optional(body.ttl, wire.durationMs) ?? Infinity);
  }

  /** Sets the value of a key, and returns the new version. */
  async set(key: Bytes, value: Bytes, options: SetOptions = {}): Promise<bigint> {
    const call = { query: expiry(options), headers: condition(options), body: args.checkedValue(value) };
    const reply = existing(await write(this.#scope.with(options), key, "", { method: "PUT", ...call }));
    return reply.decode(() => wire.integer(reply.integer("etag")));
  }

  /** Sets the value of a key if it still has `version`, and returns the new version. See `ifVersion`. */
  async compareAndSet(key: Bytes, version: bigint, value: Bytes, options?: SetOptions): Promise<bigint> {
    return this.set(key, value, { ...options, ifVersion: args.checkedInteger("version", version) });
  }

  /** Sets a value without waiting for replication. It is lost if the leader fails, and isn't retried once sent. */
  async setUnconfirmed(key: Bytes, value: Bytes, options: ServiceOptions & { ttlMs?: number } = {}): Promise<void> {
    args.refuseOptions(options, CONDITIONS, "call set");
    const call = { query: { ack: "leader", ...expiry(options) }, body: args.checkedValue(value) };
    existing(await write(this.#scope.with(options), key, "", { kind: "unnumbered", method: "PUT", ...call }));
  }

  /** Sets the value of a key, removes its expiry, and returns the old value, which may have at most 16 KiB. */
  async getSet(key: Bytes, value: Bytes, options?: WriteOptions): Promise<Buffer | undefined> {
    const reply = await write(this.#plainScope(options), key, "/getset", { body: args.checkedValue(value) });
    return reply.json((body) => wire.optional(body.old_value_base64, wire.base64));
  }

  /** Deletes a key. Returns true if it existed. */
  async delete(key: Bytes, options: DeleteOptions = {}): Promise<boolean> {
    const reply = await write(this.#scope.with(options), key, "", { method: "DELETE", headers: condition(options) });
    return existing(reply).json((body) => wire.flag(body.existed));
  }

  /** Adds to the 64-bit integer that a key holds as decimal text, and returns the result. A missing key counts as 0. */
  incr(key: Bytes, by: number | bigint = 1, options?: WriteOptions): Promise<bigint> {
    return this.#count(key, "/incr", by, options);
  }

  /** Subtracts from the integer that a key holds, and returns the result. See {@link incr}. */
  decr(key: Bytes, by: number | bigint = 1, options?: WriteOptions): Promise<bigint> {
    return this.#count(key, "/decr", by, options);
  }

  /** Appends to the value of a key, and returns the new size in bytes. A missing key counts as empty. */
  async append(key: Bytes, value: Bytes, options?: WriteOptions): Promise<number> {
    const reply = await write(this.#plainScope(options), key, "/append", { body: args.checkedValue(value) });
    return reply.json((body) => wire.count(body.value_bytes));
  }

  /** Sets the time to live of a key. Returns false if the key doesn't exist. */
  async expire(key: Bytes, ttlMs: number, options?: WriteOptions): Promise<boolean> {
    return !(await write(this.#plainScope(options), key, "/expire", { query: expiry({ ttlMs }) })).isMissing;
  }

  /** Removes the expiry of a key. Returns false if the key had none or doesn't exist. */
  async persist(key: Bytes, options?: WriteOptions): Promise<boolean> {
    const reply = await write(this.#plainScope(options), key, "/persist", {});
    return !reply.isMissing && reply.json((body) => wire.flag(body.changed));
  }

  /**
   * Reads many keys in few requests, each with its own deadline. Returns one result for each key, in the same order,
   * as `Promise.allSettled` does. The results aren't a snapshot.
   */
  async getMany(keys: Iterable<Bytes>, options?: ReadOptions): Promise<PromiseSettledResult<Entry | undefined>[]> {
    return getMany(this.#scope.with(options), args.checkedList(keys, "keys"), (key) => this.get(key, options));
  }

  /**
   * Writes many keys in few requests, each with its own deadline. Returns one result for each pair, as
   * `Promise.allSettled` does: **check them**, because some writes may fail while others succeed. If a key occurs
   * twice, either value may remain.
   */
  async setMany(
    pairs: Iterable<readonly [key: Bytes, value: Bytes]>,
    options?: WriteOptions,
  ): Promise<PromiseSettledResult<bigint>[]> {
    const scope = this.#plainScope(options);
    const kv = new Kv(scope);
    const list = args.checkedList(pairs, "[key, value] pairs", (pair) => Array.isArray(pair) && pair.length === 2);
    return setMany(scope, list, (key, value) => kv.set(key, value));
  }

  /**
   * Iterates over the entries whose keys begin with `prefix`, one page at a time, sorted within each partition. This
   * isn't a snapshot: a key that is created or deleted meanwhile may or may not be returned.
   */
  scan(prefix: Bytes, options: ScanOptions = {}): AsyncGenerator<ScanEntry, void, undefined> {
    return this.#pages(prefix, { values: true }, options, (item) => ({ key: wire.keyOf(item), ...entryOf(item) }));
  }

  /** Like {@link scan}, but fetches only the keys. */
  keys(prefix: Bytes, options: ScanOptions = {}): AsyncGenerator<Buffer, void, undefined> {
    return this.#pages(prefix, {}, options, wire.keyOf);
  }

  /**
   * Deletes the keys that begin with `prefix`, or all keys of the namespace if it is empty, and returns their number.
   * This isn't atomic: after an `OutcomeUnknownError`, call it again to delete the rest. The failed call may also
   * still be under way, so use a new prefix for new keys.
   */
  async deletePrefix(prefix: Bytes, options?: WriteOptions): Promise<number> {
    const scope = this.#plainScope(options);
    const bytes = args.checkedPrefix(prefix);
    const query = { ack: scope.ack, prefix: bytes, all: bytes.length === 0 || undefined };
    const reply = await scope.run({ kind: "sweep", method: "DELETE", path: "/v1/kv", query });
    return scope.jsonWithPlaces(reply, (body) => wire.count(body.deleted));
  }

  /**
   * Watches the keys that begin with `prefix`. The watch reports every change after this call has returned. The
   * signal applies to the whole watch, the deadline to each attempt to connect.
   */
  async watch(prefix: Bytes, options?: ServiceOptions): Promise<Watch> {
    return Watch.open(this.#scope.with(options), args.checkedPrefix(prefix));
  }

  #read(name: Bytes, method: Call["method"], suffix: string, options: ReadOptions | undefined): Promise<Reply> {
    const scope = this.#scope.with(options);
    const key = args.checkedKey(name);
    return scope.run({ kind: "read", method, path: wire.keyPath(key) + suffix, key, read: scope.settings.read });
  }

  /** Returns the scope of writes that take neither a condition nor an expiry from their options. */
  #plainScope(options: WriteOptions | undefined): Scope {
    args.refuseOptions(options, SET_OPTIONS, "pass it to set");
    return this.#scope.with(options);
  }

  async #count(key: Bytes, suffix: string, by: number | bigint, options: WriteOptions | undefined): Promise<bigint> {
    const reply = await write(this.#plainScope(options), key, suffix, { query: { by: args.checkedInteger("by", by) } });
    return reply.json((body) => wire.integer(body.number));
  }

  async *#pages<T>(prefix: Bytes, extra: wire.Query, options: ScanOptions, decode: (item: Unchecked) => T) {
    const scope = this.#scope.with(options);
    const limit = Math.min(args.checkedCount("pageEntries", options.pageEntries ?? PAGE_ENTRIES_MAX), PAGE_ENTRIES_MAX);
    let cursor: string | undefined;
    do {
      const query = { prefix: args.checkedPrefix(prefix), limit, cursor, ...extra };
      const reply = await scope.run({ kind: "read", method: "GET", path: "/v1/kv", query, read: scope.settings.read });
      const page = scope.jsonWithPlaces(reply, (body) => ({
        items: wire.list(body.items).map(decode),
        next: wire.optional(body.next_cursor, wire.text),
      }));
      for (const item of page.items) {
        scope.settings.signal?.throwIfAborted();
        yield item;
      }
      cursor = page.next;
    } while (cursor !== undefined);
  }
}

function write(scope: Scope, name: Bytes, suffix: string, call: Partial<Call>): Promise<Reply> {
  const key = args.checkedKey(name);
  const query = { ack: scope.ack, ...call.query };
  return scope.run({ kind: "write", method: "POST", path: wire.keyPath(key) + suffix, key, ...call, query });
}

function expiry({ ttlMs, keepTtl }: SetOptions): wire.Query {
  if (ttlMs === undefined) return { keep_ttl: keepTtl || undefined };
  if (keepTtl) throw new InvalidArgumentError("ttlMs and keepTtl are both set; use only one of them");
  return { ttl: wire.formatDuration(args.checkedMs("ttlMs", ttlMs)) };
}

function condition({ ifVersion, ifAbsent, ifExists }: SetOptions): Record<string, string> {
  if ([ifVersion !== undefined, ifAbsent, ifExists].filter(Boolean).length > 1) {
    throw new InvalidArgumentError("several conditions are set; use only one of ifVersion, ifAbsent and ifExists");
  }
  if (ifVersion !== undefined) return { "if-match": `"${args.checkedInteger("ifVersion", ifVersion)}"` };
  if (ifExists) return { "if-match": "*" };
  return ifAbsent ? { "if-none-match": "*" } : {};
}

/** Fails if the key is missing, which a write only reports if its condition requires the key. */
function existing(reply: Reply): Reply {
  if (reply.problem === undefined) return reply;
  const { code, requestId } = reply.problem;
  throw new VersionMismatchError(messageOf(reply.problem), { code, requestId });
}
