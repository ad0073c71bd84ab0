/** The client's clock, and timers that can be cancelled. */

/** A wall-clock step above this size counts as a system suspend. */
const SUSPEND_MS_MIN = 1000;
/** The largest delay that `setTimeout` accepts. */
const TIMER_MS_MAX = 2 ** 31 - 1;
/** The steps of a `countdown`. */
const STEPS = { min: 8, ms: 250 };

let offset = Date.now() - performance.now();
let suspended = 0;

/**
 * Returns monotonic milliseconds that include system suspends, during which leases expire on the
 * server. `performance.now()` alone stands still then. A forward step of the wall clock is counted
 * too, which can only end a lease early.
 */
export function now(): number {
  const monotonic = performance.now();
  const current = Date.now() - monotonic;
  if (current - offset > SUSPEND_MS_MIN) suspended += current - offset;
  offset = current;
  return monotonic + suspended;
}

/** Starts a timer and returns a function that cancels it. A detached timer lets the process exit. */
export function after(ms: number, callback: () => void, detached = false): () => void {
  const timer = setTimeout(callback, Math.min(Math.max(ms, 0), TIMER_MS_MAX));
  if (detached) timer.unref();
  return () => clearTimeout(timer);
}

/**
 * Starts a timeout that does not count the time for which the event loop is blocked.
 *
 * It expires after a number of short timers, each started by the one before. If the application
 * computes for 5 s during a request with a timeout of 2 s, that costs one step of 250 ms, and the
 * loop still reads the response. The timers let the process exit, which the request's socket does
 * not, because Node.js starts and cancels such timers more quickly.
 */
export function countdown(ms: number, callback: () => void): () => void {
  let steps = Math.max(STEPS.min, Math.floor(ms / STEPS.ms));
  const stepMs = Math.ceil(ms / steps);
  const step = () => {
    if (--steps > 0) timer = setTimeout(step, stepMs).unref();
    else callback();
  };
  let timer = setTimeout(step, stepMs).unref();
  return () => clearTimeout(timer);
}

/** An abort controller and its signal in one. An `AbortSignal` is slow to create and to subscribe to. */
export class Cancellation {
  aborted = false;
  reason: unknown;
  readonly callbacks = new Set<() => void>();

  abort(reason: unknown): void {
    if (this.aborted) return;
    this.aborted = true;
    this.reason = reason;
    for (const each of [...this.callbacks]) each();
    this.callbacks.clear();
  }

  throwIfAborted(): void {
    if (this.aborted) throw this.reason;
  }
}

export type Signal = AbortSignal | Cancellation;

/** Waits, or rejects with the signal's reason. */
export function sleep(ms: number, signal?: Signal, detached = false): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const done = () => {
      unsubscribe();
      resolve();
    };
    const cancel = after(ms, done, detached);
    const unsubscribe = onAbort(signal, () => {
      cancel();
      reject(signal?.reason);
    });
  });
}

const listeners = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Subscribes to a signal and returns a function that unsubscribes. All subscribers share one event
 * listener, because Node.js warns about more than ten and many acquires may share a signal.
 */
export function onAbort(signal: Signal | undefined, callback: () => void): () => void {
  if (!signal) return () => {};
  const callbacks =
    signal instanceof Cancellation ? signal.callbacks : (listeners.get(signal) ?? listen(signal));
  callbacks.add(callback);
  return () => callbacks.delete(callback);
}

function listen(signal: AbortSignal): Set<() => void> {
  const cancellation = new Cancellation();
  listeners.set(signal, cancellation.callbacks);
  signal.addEventListener("abort", () => cancellation.abort(signal.reason), { once: true });
  return cancellation.callbacks;
}
