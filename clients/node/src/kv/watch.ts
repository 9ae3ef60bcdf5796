import { onAbort, sleep } from "../abort.js";
import { ProtocolError } from "../errors.js";
import { parseJson, type Unchecked } from "../json.js";
import { WATCH_PENDING_MAX } from "../limits.js";
import type { Call } from "../net/call.js";
import type { EventStream, ServerEvent } from "../net/event-stream.js";
import { backoffMs } from "../plan/retry-policy.js";
import type { Scope } from "../scope.js";
import { Semaphore } from "../wait-queue.js";
import { base64, count, integer, keyOf, optional, text, time } from "../wire.js";

/**
 * A change of a watched key:
 * - `put`: the key has a new value. `value` is undefined if it is larger than 64 KiB; read the key then.
 * - `deleted`, `expired`: the key is gone.
 * - `lost`: changes in a partition were missed. Read the watched keys of this partition again.
 */
export type WatchEvent =
  | { kind: "put"; key: Buffer; version: bigint; value: Buffer | undefined; expiresAt: Date | undefined }
  | { kind: "deleted" | "expired"; key: Buffer; version: bigint }
  | { kind: "lost"; partition: number };

/**
 * The changes of all keys with a prefix. Each change arrives once, and those of one key in order, also after a
 * failover or a broken connection. Leaving a `for await` loop early closes the watch.
 */
export class Watch implements AsyncIterableIterator<WatchEvent>, AsyncDisposable {
  readonly #scope: Scope;
  readonly #prefix: Buffer;
  readonly #callerSignal: AbortSignal | undefined;
  readonly #closing = new AbortController();
  readonly #subscriptions: (() => void)[];
  readonly #reading = new Semaphore(1);
  /** Where the watch continues after a broken connection, by partition. */
  readonly #positions = new Map<string, string>();
  #stream: EventStream | undefined;
  /** Changes whose position hasn't arrived yet. After a broken connection the node sends them again. */
  #pending: WatchEvent[] = [];
  #ready: WatchEvent[] = [];

  private constructor(scope: Scope, prefix: Buffer) {
    this.#scope = scope.with({ signal: this.#closing.signal });
    this.#prefix = Buffer.from(prefix); // The caller may reuse its buffer.
    this.#callerSignal = scope.settings.signal;
    this.#subscriptions = [this.#callerSignal, scope.cluster.closed].map((signal) =>
      onAbort(signal, () => this.#closing.abort(signal?.reason)),
    );
    onAbort(this.#closing.signal, () => {
      this.#stream?.close();
      for (const unsubscribe of this.#subscriptions) unsubscribe();
    });
  }

  /** @internal */
  static async open(scope: Scope, prefix: Buffer): Promise<Watch> {
    const watch = new Watch(scope, prefix);
    try {
      await watch.#connect();
      return watch;
    } catch (error) {
      await watch.close();
      throw error;
    }
  }

  /**
   * Waits for the next change. The iteration ends when the watch or the client is closed. If no node accepts the watch
   * within the deadline, this rejects with a retryable error; iterate again to continue without a gap.
   */
  next(): Promise<IteratorResult<WatchEvent, undefined>> {
    const { signal } = this.#closing;
    return this.#reading.run(async () => {
      while (!signal.aborted) {
        const value = this.#ready.shift();
        if (value !== undefined) return { done: false, value };
        await this.#advance().catch((error) => {
          if (!signal.aborted) throw error;
        });
      }
      this.#callerSignal?.throwIfAborted();
      return { done: true, value: undefined };
    });
  }

  /** Closes the watch. `for await` calls this when the loop is left early. */
  async return(): Promise<IteratorResult<WatchEvent, undefined>> {
    await this.close();
    return { done: true, value: undefined };
  }

  /** Closes the connection, and ends the iteration. */
  async close(): Promise<void> {
    this.#closing.abort();
  }

  /** Returns the watch itself. */
  [Symbol.asyncIterator](): this {
    return this;
  }

  /** Closes the watch at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #advance(): Promise<void> {
    const event = await this.#stream?.next();
    if (event !== undefined) return this.#receive(event);
    this.#stream = undefined;
    // The node may be cut off from the cluster.
    if (!this.#closing.signal.aborted) this.#scope.cluster.follower.refresh();
    // Jitter, so that the watches of a failed node don't all reconnect at once.
    await sleep(backoffMs(0, Math.random()), this.#closing.signal);
    await this.#connect();
  }

  async #connect(): Promise<void> {
    const call: Call = {
      kind: "stream",
      method: "POST",
      path: "/v1/kv/watch",
      query: { prefix: this.#prefix },
      headers: { accept: "text/event-stream" },
      body: Buffer.from([...this.#positions.values()].join(",")),
    };
    const { response, requestId } = await this.#scope.run(call);
    if (response.events === undefined) throw new ProtocolError(`unexpected status ${response.status}`, { requestId });
    this.#stream = response.events;
    this.#pending = [];
    if (this.#closing.signal.aborted) this.#stream.close();
  }

  #receive({ id, data }: ServerEvent): void {
    let position = id;
    try {
      if (data !== undefined) {
        const change = parseJson(data);
        position ??= optional(change.position, text);
        if (this.#pending.push(eventOf(change)) > WATCH_PENDING_MAX) throw new RangeError("too many changes");
      }
    } catch (cause) {
      void this.close();
      throw new ProtocolError("an event of the watch is malformed", { cause });
    }
    if (position === undefined) return;
    for (const part of position.split(",").filter(Boolean)) this.#positions.set(part.split(":")[0]!, part);
    this.#ready = this.#pending;
    this.#pending = [];
  }
}

function eventOf(change: Unchecked): WatchEvent {
  const kind = text(change.kind);
  // A newer node may report other kinds of changes. Reading the keys again shows their effect.
  if (kind !== "put" && kind !== "deleted" && kind !== "expired") {
    return { kind: "lost", partition: count(change.partition) };
  }
  const key = keyOf(change);
  const version = integer(change.version);
  if (kind !== "put") return { kind, key, version };
  const value = optional(change.value_base64, base64);
  return { kind, key, version, value, expiresAt: optional(change.expires_at, time) };
}
