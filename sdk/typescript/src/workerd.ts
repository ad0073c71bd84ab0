/**
 * Support for workerd, the runtime of Cloudflare Workers.
 *
 * There, each timer and connection belongs to the incoming request that started it, and is cancelled
 * when that request ends. A request that waits only for another's I/O is cancelled as hung. So callers
 * share the client's data, but none of its work in progress: no batch, timer, read or connection limit.
 */

import process from "node:process";

export const IS_WORKERD = globalThis.navigator?.userAgent === "Cloudflare-Workers";
/** The time for a background task. Cloudflare ends it 30 s after the response. */
export const OUTLIVE_MS = 25_000;

// Bundlers for other runtimes would fail on an import of this module.
const workers: { waitUntil?(task: Promise<unknown>): void } | undefined = IS_WORKERD
  ? process.getBuiltinModule?.("cloudflare:workers")
  : undefined;

/** Lets a task continue after the response to the current request. Other runtimes need no help. */
export function outliveRequest(task: Promise<unknown>): void {
  try {
    workers?.waitUntil?.(task);
  } catch {
    // A finalizer runs outside any request.
  }
}
