/**
 * The time for which a request is retried, and the rule that tells an outage from an overload.
 *
 * The cluster is unavailable only if every attempt in a whole window has failed. An attempt of an acquire
 * has not failed if it got a 429, or if it timed out and its node has responded to anything since it was
 * sent. The window then starts again. With 3 s, a node that responds until 0.4 s and then hangs is
 * unavailable at 3.4 s. `sdk/conformance/overload.json` has the cases.
 *
 * An attempt costs the window at most its timeout, and a backoff at most its delay. Any more time was
 * spent in this process, waiting for a socket or behind a busy event loop, and says nothing about the
 * cluster. The window's clock leaves it out.
 */

import { now } from "./time.js";

/**
 * The delays that the clock leaves out. The maximum keeps retries within the 60 s for which the server retains
 * a key. An acquire has none, because its key is retained for as long as its lease exists.
 */
const DELAY_MS = { min: 100, max: 30_000 };
/** An acquire gives up after this long if its attempts keep timing out at a node that responds. */
const UNANSWERED_MS = 30_000;
/** The time before and after the timeout of a prolonged attempt in which a response shows that its node works. */
export const PROBE_MS = 1000;

export class RetryWindow {
  #lostMs = 0;
  #end: number;
  /** The end of the request, once the window has moved. */
  #stop: number | undefined;
  /** The attempts in the window. `workedAt` returns the window's new start if one turns out not to have failed. */
  #failures: { workedAt(): number }[] = [];

  /** Only the window of an acquire moves, and at most to `movesUntil`. */
  constructor(
    private readonly start: number,
    private readonly lengthMs: number,
    private readonly until: number,
    private readonly movesUntil?: number,
  ) {
    this.#end = start + lengthMs;
  }

  get #now(): number {
    return now() - this.#lostMs;
  }

  /** The time until the request's deadline, which no attempt may exceed. */
  get limitMs(): number {
    return this.until - this.#now;
  }

  /** The time until the window or the request ends. */
  get leftMs(): number {
    return Math.min(this.#end, this.#stop ?? Infinity, this.until) - this.#now;
  }

  /** The verdict once no time is left. It is false if the request ends less than a window after a sign of life. */
  get isOutage(): boolean {
    if (this.#stop === undefined) return true;
    return this.#failures.length > 0 && this.#end <= Math.min(this.#stop, this.until);
  }

  allowForDelay(expectedEnd: number): void {
    const lateMs = now() - expectedEnd;
    if (lateMs > DELAY_MS.min) this.#lostMs += lateMs;
    if (this.movesUntil === undefined) this.#lostMs = Math.min(this.#lostMs, DELAY_MS.max);
  }

  /** Leaves time for a probe after the timeout of an attempt that may have outlasted the window. */
  awaitProbe(): void {
    this.#end = Math.max(this.#end, this.#now + PROBE_MS);
  }

  /** Records a `too-many-requests`. An acquire gets a new window, which starts after the pause. */
  recordRejection(expectedEnd: number, pauseMs: number): void {
    this.allowForDelay(expectedEnd);
    if (this.movesUntil === undefined) return;
    const start = this.#now + pauseMs;
    [this.#end, this.#stop] = [start + this.lengthMs, Math.min(this.movesUntil, start + UNANSWERED_MS)];
    this.#failures = [];
  }

  /**
   * Records any other result, and returns false if no failure is left in the window. For a timeout, `respondedAt`
   * returns the time of the node's last response since. One that was `rushed` counts only if nothing else does.
   */
  recordFailure(expectedEnd: number, rushed: boolean, respondedAt: () => number | undefined): boolean {
    const lostBeforeMs = this.#lostMs;
    this.allowForDelay(expectedEnd);
    const endedAt = this.#now;
    // The time for a long poll is no longer needed.
    this.#end = Math.min(this.#end, endedAt + this.lengthMs);
    if (this.movesUntil === undefined) return true;
    const workedAt = () => Math.min((respondedAt() ?? -Infinity) - lostBeforeMs, endedAt);
    if (!rushed || this.#failures.length === 0) this.#failures.push({ workedAt });
    const index = this.#failures.findLastIndex((each) => each.workedAt() > -Infinity);
    const worked = this.#failures.splice(0, index + 1).at(-1);
    if (!worked) return true;
    this.#end = Math.max(this.#end, worked.workedAt() + this.lengthMs);
    this.#stop ??= Math.min(this.movesUntil, this.start + UNANSWERED_MS);
    if (this.#failures.length > 0) return true;
    // The next attempt needs enough time to count.
    this.#end = Math.max(this.#end, endedAt + this.lengthMs / 2);
    return false;
  }
}
