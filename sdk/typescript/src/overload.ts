/**
 * Recognition of overloaded nodes.
 *
 * An attempt that times out is normally repeated, and cleaned up if it was an acquire. That is right
 * for a node that hangs. For a node that is merely behind, it turns each call into many requests, which
 * keep the node behind after the surge has ended.
 *
 * So a node is *overloaded* while `LATE_MAX` attempts at it were late within `WINDOW_MS`. Its cleanups
 * are deferred. An attempt at it keeps waiting instead of being repeated only if its *score* shows that
 * most attempts are late. Behind a load balancer, some attempts may hang while a retry would succeed.
 * `sdk/conformance` has the cases.
 */

import { now } from "./time.js";

const LATE_MAX = 10;
const WINDOW_MS = 10_000;
const SCORE = { max: 40, patient: 20, late: 2, timely: 3 };
/** An overloaded node that is silent for this long may as well hang, so attempts leave time for others. */
export const SILENT_MS = 1000;

export class Overload {
  /** The times of the last late attempts, by URL. */
  readonly #late = new Map<string, number[]>();
  readonly #scores = new Map<string, number>();

  /** Records an attempt that timed out, or would have if it had not been given more time. */
  recordLate(url: string): void {
    this.#scores.set(url, Math.min(this.#score(url) + SCORE.late, SCORE.max));
    this.#late.set(url, [now(), ...(this.#late.get(url) ?? [])].slice(0, LATE_MAX));
  }

  /** Records an acquire that the node decided, and that was not late. */
  recordTimely(url: string): void {
    const score = this.#scores.get(url);
    if (score) this.#scores.set(url, Math.max(score - SCORE.timely, 0));
  }

  isMostlyLate(url: string): boolean {
    return this.#score(url) >= SCORE.patient;
  }

  #score(url: string): number {
    const latest = this.#late.get(url)?.[0];
    return latest !== undefined && now() < latest + WINDOW_MS ? (this.#scores.get(url) ?? 0) : 0;
  }

  applies(url: string): boolean {
    const oldest = this.#late.get(url)?.[LATE_MAX - 1];
    return oldest !== undefined && now() < oldest + WINDOW_MS;
  }
}
