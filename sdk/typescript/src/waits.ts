/** The `wait_ms` of an acquire. The largest one means no timeout, and leaves the wait to the resource. */

import type { ResourceView } from "./types.js";
import { DURATION_MS_MAX } from "./validate.js";

/** Returns the `wait_ms` of a new queue position. Any less than the largest one would count as a timeout. */
export function waitLeftMs(timeoutMs: number, elapsedMs: number): number {
  return timeoutMs < DURATION_MS_MAX ? Math.max(Math.ceil(timeoutMs - elapsedMs), 1) : timeoutMs;
}

/** Returns the time for which a resource, as last known, lets an acquire wait. */
export function allowedWaitMs(view: ResourceView | undefined, timeoutMs: number): number {
  if (view?.uncapped_waits && timeoutMs < DURATION_MS_MAX) return timeoutMs;
  return Math.min(timeoutMs, view?.queue?.max_wait_ms ?? Infinity);
}
