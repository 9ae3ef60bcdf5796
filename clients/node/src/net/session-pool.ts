import { SESSIONS_PER_PARTITION_MAX } from "../limits.js";
import { Session } from "../plan/session.js";
import { WaitQueue } from "../wait-queue.js";

/** The number of a write in a session. */
export interface RequestNumber {
  session: Session;
  number: number;
}

/** The sessions with one partition, which all writes share. At most one session is being opened at a time. */
export class SessionPool {
  readonly #sessions = new Set<Session>();
  readonly #waiters = new WaitQueue(() => this.#tryClaim());
  #isOpening = false;

  /** Returns a request number. Calls `open` if a new session is needed, and waits while all numbers are in use. */
  async claim(open: () => Promise<string>, signal: AbortSignal): Promise<RequestNumber> {
    const claimed = await this.#waiters.take(signal);
    if (claimed !== "open") return claimed;
    try {
      const session = new Session(await open());
      this.#sessions.add(session);
      return { session, number: session.claim()! };
    } finally {
      this.#isOpening = false;
      this.#waiters.dispatch();
    }
  }

  release({ session, number }: RequestNumber, { isExpired = false } = {}): void {
    session.release(number);
    if (isExpired) this.#sessions.delete(session);
    this.#waiters.dispatch();
  }

  #tryClaim(): RequestNumber | "open" | undefined {
    for (const session of this.#sessions) {
      const number = session.claim();
      if (number !== undefined) return { session, number };
    }
    if (this.#isOpening || this.#sessions.size >= SESSIONS_PER_PARTITION_MAX) return undefined;
    this.#isOpening = true;
    return "open";
  }
}
