/**
 * Waits for the earmarks of other leases, which the server's queue never does.
 *
 * A budget rejects a request while the running ones may still use up what is left. Most of them
 * use far less than their maximum, so the acquire is repeated until they have ended.
 */

import { DEFAULT_WAIT_MS, type PoolOptions } from "./acquire.js";
import { Rejected, WaitTimeout } from "./errors.js";
import type { Holder } from "./holder.js";
import { Cancellation, now, onAbort, type Signal, sleep } from "./time.js";
import { checkTimeout, DURATION_MS_MAX } from "./validate.js";
import { waitLeftMs } from "./waits.js";

const PAUSE_MS = { default: 100, max: 5000 };
/** A pause grows to the time waited so far, divided by this. */
const WAIT_PARTS = 4;

/** Calls `acquire` until earmarks no longer reject it, or its timeout is over. `closed` is the client's signal. */
export async function outwaitEarmarks(
  acquire: (options: PoolOptions) => Promise<Holder>,
  options: PoolOptions,
  closed: Signal,
): Promise<Holder> {
  const began = now();
  const givenMs = checkTimeout(options.timeoutMs);
  const timeoutMs = givenMs === DURATION_MS_MAX ? DEFAULT_WAIT_MS : givenMs;
  for (let next = options, earlierMs = 0; ; ) {
    try {
      const lease = await acquire(next);
      const { view } = lease.grant;
      view.waited_ms = (view.waited_ms ?? 0) + Math.floor(earlierMs);
      return lease;
    } catch (error) {
      if (timeoutMs === 0 || !isEarmarked(error)) throw error;
      const waitedMs = now() - began;
      if (waitedMs >= timeoutMs) throw timeout(error, timeoutMs);
      const longestMs = Math.max(waitedMs / WAIT_PARTS, error.retryAfterMs ?? PAUSE_MS.default);
      const pauseMs = (0.5 + Math.random() / 2) * Math.min(longestMs, PAUSE_MS.max);
      await pause(Math.min(pauseMs, timeoutMs - waitedMs), [closed, options.signal]);
    }
    earlierMs = now() - began;
    next = { ...options, timeoutMs: waitLeftMs(timeoutMs, earlierMs) };
  }
}

function isEarmarked(error: unknown): error is Rejected {
  if (!(error instanceof Rejected) || error.violated.length === 0) return false;
  return error.violated.every((cause) => cause.startsWith("earmark:"));
}

function timeout(
  { budget, violated, retryAfterMs, status, limits }: Rejected,
  timeoutMs: number,
): WaitTimeout {
  const cause = `running requests may still use all that is left of the budget ${budget}`;
  const message = `Not granted after ${timeoutMs} ms: ${cause}. Raise timeoutMs, or lower their max_tokens.`;
  return new WaitTimeout(message, { code: "wait-timeout", status, budget, violated, retryAfterMs, limits });
}

async function pause(ms: number, signals: (Signal | undefined)[]): Promise<void> {
  for (const signal of signals) signal?.throwIfAborted();
  const cancel = new Cancellation();
  const stops = signals.map((signal) => onAbort(signal, () => cancel.abort(signal?.reason)));
  try {
    await sleep(ms, cancel);
  } finally {
    for (const stop of stops) stop();
  }
}
