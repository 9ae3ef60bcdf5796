// Streams of server-sent events (WHATWG HTML Living Standard, section 9.2).

import { finished, type Readable } from "node:stream";
import { DEAD_STREAM_SILENCE_MAX_MS, EVENT_LENGTH_MAX, STREAM_SILENCE_MAX_MS } from "../limits.js";

export interface ServerEvent {
  id?: string;
  data?: string;
}

/** Splits the text of a stream into events. */
export class EventParser {
  #incompleteLine = "";
  #event: ServerEvent = {};

  /** Returns the events that `chunk` completes. Throws if an event is too large. */
  push(chunk: string): ServerEvent[] {
    const lines = (this.#incompleteLine + chunk).split(/\r?\n/);
    this.#incompleteLine = lines.pop() ?? "";
    const events: ServerEvent[] = [];
    for (const line of lines) {
      const [, field, value = ""] = /^(id|data): ?(.*)$/s.exec(line) ?? [];
      const event = this.#event;
      if (field === "id") event.id = value;
      if (field === "data") event.data = event.data === undefined ? value : `${event.data}\n${value}`;
      if (line === "" && (event.id ?? event.data) !== undefined) {
        events.push(event);
        this.#event = {};
      }
    }
    if (this.#incompleteLine.length + (this.#event.data?.length ?? 0) > EVENT_LENGTH_MAX) {
      throw new RangeError("an event is too large");
    }
    return events;
  }
}

/** An open stream. It reads from the connection only on demand, so a slow consumer slows down the node. */
export class EventStream {
  readonly #body: Readable;
  readonly #chunks: AsyncIterator<string>;
  readonly #parser = new EventParser();
  #events: ServerEvent[] = [];
  #silenceMaxMs = STREAM_SILENCE_MAX_MS;
  /** The timer of the read that is waiting. */
  #silence: NodeJS.Timeout | undefined;

  constructor(body: Readable) {
    this.#body = body.setEncoding("utf8");
    this.#chunks = body[Symbol.asyncIterator]();
  }

  /** Waits for an event. Returns false if the stream has ended, is broken, or has been silent for too long. */
  async hasNext(): Promise<boolean> {
    while (this.#events.length === 0) {
      this.#startSilenceTimer();
      try {
        const chunk = await this.#chunks.next();
        if (chunk.done) return false;
        this.#events = this.#parser.push(chunk.value);
      } catch {
        this.close();
        return false;
      } finally {
        clearTimeout(this.#silence);
        this.#silence = undefined;
      }
    }
    return true;
  }

  async next(): Promise<ServerEvent | undefined> {
    return (await this.hasNext()) ? this.#events.shift() : undefined;
  }

  /** Shortens the silence limit of the waiting read and of all later reads. Buffered events can still be read. */
  nodeDied(): void {
    this.#silenceMaxMs = DEAD_STREAM_SILENCE_MAX_MS;
    if (this.#silence !== undefined) this.#startSilenceTimer();
  }

  /** Calls `callback` when the stream has ended, is broken, or is closed. */
  onEnd(callback: () => void): void {
    finished(this.#body, callback);
  }

  close(): void {
    this.#body.destroy();
  }

  #startSilenceTimer(): void {
    clearTimeout(this.#silence);
    // Timers run before I/O. After a blocked event loop, `setImmediate` lets the read see the buffered data first.
    const timer = setTimeout(() => setImmediate(() => this.#silence === timer && this.close()), this.#silenceMaxMs);
    this.#silence = timer;
  }
}
