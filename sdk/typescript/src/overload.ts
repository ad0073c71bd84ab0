/**
 * Recognition of overloaded nodes.
 *
 * An attempt that times out is normally repeated, and cleaned up if it was an acquire. That is right
 * for a node that hangs. For a node that is merely behind, it turns each call into many requests, which
 * keep the node behind after the surge has ended.
 *
 * So a node is *overloaded* while `LATE_MAX` attempts at it were late within `WINDOW_MS`. An attempt at
 * such a node keeps waiting instead of being repeated, and cleanups are deferred. `sdk/conformance` has
 * the cases.
 */

import { now } from "./time.js";

const LATE_MAX = 10;
const WINDOW_MS = 10_000;
/** An overloaded node that is silent for this long may as well hang, so attempts leave time for others. */
export const SILENT_MS = 1000;

export class Overload {
  /** The times of the last late attempts, by URL. */
  readonly #late = new Map<string, number[]>();

  /** Records an attempt that timed out, or would have if it had not been given more time. */
  recordLate(url: string): void {
    this.#late.set(url, [now(), ...(this.#late.get(url) ?? [])].slice(0, LATE_MAX));
  }

  applies(url: string): boolean {
    const oldest = this.#late.get(url)?.[LATE_MAX - 1];
    return oldest !== undefined && now() < oldest + WINDOW_MS;
  }
}
