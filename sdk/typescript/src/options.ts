/**
 * The options of the enclosing calls of `rq.options`.
 *
 * The process has one store, so a request keeps its tenant whichever `RateQueue` object limits it.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { bindSteps } from "./generators.js";
import { processWide } from "./process-wide.js";
import type { OnRelease, RequestOptions, TryAcquireOptions } from "./types.js";
import { checkFunction, checkOptions, invalid, isObject } from "./validate.js";

export const REQUEST_OPTIONS =
  "priority lane ttlMs timeoutMs metadata onUnavailable retryTimeoutMs onWait onRelease".split(" ");

/** Options that nest. */
export interface Scope extends Omit<RequestOptions, "onRelease"> {
  /** Each `onRelease`, outermost first. An inner one must not silence the application's ledger. */
  listeners?: readonly OnRelease[] | undefined;
}

const store = processWide("options", () => new AsyncLocalStorage<Scope | undefined>());

export function currentScope(): Scope | undefined {
  return store.getStore();
}

export function runInScope<T>(scope: Scope | undefined, work: () => T): T {
  return store.run(scope, work);
}

/** Implements `rq.options`. */
export function runWithOptions<T>(options: RequestOptions, work: () => T): T {
  checkOptions(options, REQUEST_OPTIONS);
  if (typeof work !== "function") throw invalid("work", work, "a function that sends the requests");
  const scope = overridden(currentScope(), scopeOf(options));
  return bindSteps(runInScope(scope, work), (step) => runInScope(scope, step));
}

/** Returns the options that are set. */
export function scopeOf({ onRelease, ...options }: RequestOptions): Scope {
  const listeners = onRelease === undefined ? undefined : [checkFunction("onRelease", onRelease)];
  const entries = Object.entries({ ...options, listeners });
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}

/** Applies `inner` over `outer`. */
export function overridden(outer: Scope = {}, inner: Scope = {}): Scope {
  const scope = { ...outer, ...inner };
  if (outer.metadata) scope.metadata = mergedMetadata(outer.metadata, inner.metadata);
  if (outer.listeners && inner.listeners)
    scope.listeners = [...new Set([...outer.listeners, ...inner.listeners])];
  return scope;
}

/** Completes the options of an acquire with the lane, the priority and the metadata of `rq.options`. */
export function withEnclosing<T extends TryAcquireOptions>(options: T): T {
  const scope = currentScope();
  if (!scope) return options;
  const { priority = scope.priority } = options;
  const metadata = mergedMetadata(scope.metadata, options.metadata);
  return { ...options, lane: options.lane ?? scope.lane, priority, metadata };
}

/** Merges by key, because a lost key would charge another budget. An invalid value is left for the acquire to reject. */
function mergedMetadata(outer: Scope["metadata"], inner: Scope["metadata"]): Scope["metadata"] {
  if (inner === undefined) return outer;
  return isObject(outer) && isObject(inner) ? { ...outer, ...inner } : inner;
}
