// Cancellation and timers.

/** The reason of a signal that {@link withAbort} has aborted because its time was over. */
export const TIMED_OUT = new Error("the deadline has passed");

// A signal gets one listener however many calls share it, because Node.js warns of a leak after ten.
const callbacksBySignal = new WeakMap<AbortSignal, Set<() => void>>();

function callbacksOf(signal: AbortSignal): Set<() => void> {
  return callbacksBySignal.getOrInsertComputed(signal, () => {
    const callbacks = new Set<() => void>();
    signal.addEventListener("abort", () => callbacks.forEach((callback) => callback()), { once: true });
    return callbacks;
  });
}

/** Calls `callback` when `signal` is aborted, at once if it already is. Returns a function that unsubscribes. */
export function onAbort(signal: AbortSignal | undefined, callback: () => void): () => void {
  if (signal?.aborted) callback();
  if (signal === undefined || signal.aborted) return () => {};
  const callbacks = callbacksOf(signal).add(callback);
  return () => callbacks.delete(callback);
}

/**
 * Runs `task` with a controller that is aborted with any of `parents`, or after `timeoutMs`. Unlike
 * `AbortSignal.any`, this leaves nothing behind in a parent that lives long.
 */
export async function withAbort<T>(
  parents: (AbortSignal | undefined)[],
  task: (controller: AbortController) => Promise<T>,
  timeoutMs?: number,
): Promise<T> {
  const controller = new AbortController();
  const subscriptions = parents.map((parent) => onAbort(parent, () => controller.abort(parent?.reason)));
  const timer = timeoutMs === undefined ? undefined : setTimeout(() => controller.abort(TIMED_OUT), timeoutMs);
  try {
    return await task(controller);
  } finally {
    clearTimeout(timer);
    for (const unsubscribe of subscriptions) unsubscribe();
  }
}

/** Resolves after `ms`, or as soon as `signal` is aborted. A background timer doesn't keep the process alive. */
export function sleep(ms: number, signal: AbortSignal, { isBackground = false } = {}): Promise<void> {
  if (signal.aborted) return Promise.resolve();
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      unsubscribe();
      resolve();
    };
    const timer = setTimeout(wake, Math.max(ms, 0));
    const unsubscribe = onAbort(signal, wake);
    if (isBackground) timer.unref();
  });
}
