/** One request of the application: acquires its lease, and sends it. */

import type { PoolOptions } from "./acquire.js";
import type { Cluster } from "./cluster.js";
import { Cutoff } from "./cutoff.js";
import { ConfigurationError, LoadTooLarge, Rejected } from "./errors.js";
import type { Candidate, Estimator } from "./estimator.js";
import { type Accounting, Exchange, type Upstream } from "./exchange.js";
import type { Holder } from "./holder.js";
import { encodeId } from "./names.js";
import type { Memory } from "./pool.js";
import { hasOnlyProviderQuotas } from "./providers/estimates.js";
import { estimateBehind } from "./providers/maximum.js";
import { BILLING } from "./providers/profile.js";
import type { Recent } from "./recent.js";
import type { ResourceCache } from "./resource-cache.js";
import { Cancellation, now, onAbort, type Signal } from "./time.js";
import type { Load, Target } from "./types.js";
import { checkTimeout } from "./validate.js";

/** An estimate can exceed a limit on its input, on its output and on their sum. */
const LOWERINGS_MAX = 3;
/** The wait after which credentials count as old. */
const STALE_AFTER_MS = 1000;

export interface Context {
  acquire(target: Target, options: PoolOptions): Promise<Holder>;
  cluster: Cluster;
  cache: ResourceCache;
  estimator: Estimator;
  deployments: Recent<Memory>;
}

export type JobOptions = PoolOptions & Accounting;

/** A resource that may grant the request, with the function that sends it there. */
export interface Route extends Candidate, Upstream {
  /** True if the OpenAI or Anthropic SDK has authenticated the request, with a token that may expire. */
  hasSdkToken: boolean;
  /** True if the resource stands for a model whose quotas do not count the request. */
  maySkipLease: boolean;
}

export interface Granted {
  lease: Holder;
  load: Load;
}

/** Turns the error of an acquire into the request's result. */
export type Reject = (error: unknown) => Response | Promise<Response>;

/** Sends a request under a lease. Without a `load` in the options, it is estimated. */
export function run(
  context: Context,
  route: Route,
  options: JobOptions,
  reject: Reject,
  acquired: Promise<Granted | undefined> = route.maySkipLease
    ? acquireIfCounted(context, route, options)
    : acquire(context, [route], options),
): Promise<Response> {
  const began = now();
  return acquired.then(async (granted) => {
    if (!granted) return route.send();
    const mayHaveExpired = route.hasSdkToken && now() - began >= STALE_AFTER_MS;
    const response = await exchangeOf(context, route, granted, options).run(route);
    // The SDK has authenticated before the wait. Its retry does so again.
    if (mayHaveExpired && [401, 403].includes(response.status) && !response.headers.has("x-should-retry")) {
      // The headers of a response without a body are the original's, which cannot be changed.
      if (response.body) response.headers.set("x-should-retry", "true");
    }
    return response;
  }, reject);
}

/** Acquires a lease, unless the resource has nothing but the provider's quotas. */
function acquireIfCounted(context: Context, route: Route, options: PoolOptions) {
  const { cache } = context;
  return whenRead(context, [route], options, async (timed) => {
    const view = cache.known(route.resource);
    if (!hasOnlyProviderQuotas(view)) return acquire(context, [route], timed);
    // A budget may have been added since.
    void cache.refresh(route.resource);
    return undefined;
  });
}

export function exchangeOf(
  context: Context,
  route: Route,
  { lease, load }: Granted,
  options: JobOptions,
): Exchange {
  const estimates = context.estimator.of(route.resource);
  const estimate = estimateBehind(load);
  const plan = { ...route, estimates, load: estimate ?? load, isEstimate: options.load === undefined };
  return new Exchange(context, lease, { ...plan, isReserved: estimate !== undefined }, options);
}

/** Acquires from any of the routes. */
export async function acquire(context: Context, routes: Route[], options: PoolOptions): Promise<Granted> {
  const { estimator } = context;
  if (options.load !== undefined) return acquireEstimate(context, routes, options, options.load);
  const estimate = estimator.load(routes);
  if (!estimator.mayReserve(routes, estimate)) return acquireEstimate(context, routes, options, estimate);
  return whenRead(context, routes, options, (timed, hasWaited) =>
    acquireMaximum(context, routes, timed, hasWaited ? estimator.load(routes) : estimate),
  );
}

/** Calls `start` once the resources are known, or cannot be read. Under overload, the read counts against the timeout. */
async function whenRead<T>(
  { cache, cluster }: Context,
  routes: Route[],
  options: PoolOptions,
  start: (options: PoolOptions, hasWaited: boolean) => Promise<T>,
): Promise<T> {
  const resources = resourcesOf(routes);
  // A pool across regions does not wait for the reads of the regions that it only overflows into.
  const first = resources.length === 1 ? resources : cluster.placements.firstMembers(resources);
  if (first.every((name) => cache.known(name))) return start(options, false);
  const { cutoff = new Cutoff(resources.join(", "), checkTimeout(options.timeoutMs), cluster.nextOverload) } =
    options;
  const cancel = new Cancellation();
  const unsubscribe = cutoff.watch(cancel, options.signal);
  const read = Promise.all(resources.map((name) => cache.readUnknown(name)));
  return abortable(read, cancel)
    .then(() => start({ ...options, cutoff }, true))
    .finally(unsubscribe);
}

function abortable(wait: Promise<unknown>, signal: Signal): Promise<void> {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const unsubscribe = onAbort(signal, () => reject(signal.reason));
    void wait.finally(unsubscribe).then(() => resolve(), reject);
  });
}

function resourcesOf(routes: Route[]): string[] {
  return [...new Set(routes.map(({ resource }) => resource))];
}

/** Reserves the maximum output where needed, unless a lane or a budget could never grant it. */
async function acquireMaximum(
  context: Context,
  routes: Route[],
  options: PoolOptions,
  estimate: Load,
): Promise<Granted> {
  const load = context.estimator.withMaximum(routes, estimate);
  if (!load) return acquireEstimate(context, routes, options, estimate);
  try {
    return await acquireLoad(context, routes, options, load);
  } catch (error) {
    if (!(error instanceof LoadTooLarge)) throw error;
  }
  return acquireEstimate(context, routes, options, context.estimator.load(routes));
}

/** Acquires the application's load, or an estimate. An estimate that is too large is lowered to the capacity. */
async function acquireEstimate(
  context: Context,
  routes: Route[],
  options: PoolOptions,
  load: Load,
): Promise<Granted> {
  const { estimator, cache } = context;
  let isCautious = options.load === undefined && routes.some(({ resource }) => !cache.known(resource));
  for (let lowerings = 0; ; lowerings++) {
    try {
      return await acquireLoad(context, routes, options, load);
    } catch (error) {
      if (load === 1 && options.load === undefined && needsNoPrice(routes, error)) {
        load = {};
        continue;
      }
      let lower: Load | undefined;
      if (isCautious && exceedsBudget(error))
        [lower, isCautious] = [estimator.withoutCaution(routes, load), false];
      else if (
        error instanceof LoadTooLarge &&
        !error.budget &&
        options.load === undefined &&
        lowerings < LOWERINGS_MAX
      )
        lower = await estimator.lower(routes, load, error);
      if (lower === undefined) throw error;
      load = lower;
    }
  }
}

/** Acquires a load, with the request's earmark and the prices that it needs. */
async function acquireLoad(
  context: Context,
  routes: Route[],
  options: PoolOptions,
  load: Load,
): Promise<Granted> {
  const lane = encodeId(options.lane) ?? "default";
  const terms = {
    ...options.terms,
    ...context.estimator.terms(routes, load, options.load === undefined, lane),
  };
  try {
    return { lease: await context.acquire(resourcesOf(routes), { ...options, load, terms }), load };
  } catch (error) {
    if (terms.priced_by?.length === 0 && error instanceof ConfigurationError && error.field === "prices")
      error.message += " A background response needs a maximum: set max_output_tokens.";
    throw error;
  }
}

function exceedsBudget(error: unknown): boolean {
  return (error instanceof LoadTooLarge || error instanceof Rejected) && error.budget !== undefined;
}

/** Returns true if prices have rejected the default load of a request that only reads, such as `GET /health`. */
function needsNoPrice(routes: Route[], error: unknown): boolean {
  return routes.every(onlyReads) && rejectsLoad(error);
}

/** Returns true if a resource that needs dimensions has rejected the load of 1 of a plain request. */
export function needsTokens(route: Route, error: unknown): error is ConfigurationError {
  // A request that only reads has already replaced that load with an empty one.
  return !onlyReads(route) && rejectsLoad(error);
}

function onlyReads({ endpoint }: Route): boolean {
  return BILLING.unpriced_load.methods.includes(endpoint.method);
}

function rejectsLoad(error: unknown): boolean {
  return error instanceof ConfigurationError && error.field === "load";
}
