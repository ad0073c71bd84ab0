/** One request of the application: acquires its lease, and moves it between the deployments of a pool. */

import type { Cluster } from "./cluster.js";
import { Blocked, LoadTooLarge } from "./errors.js";
import type { Candidate, Estimator } from "./estimator.js";
import { Exchange } from "./exchange.js";
import type { Lease } from "./lease.js";
import type { ResourceCache } from "./resource-cache.js";
import type { AcquireOptions, Load, Target } from "./types.js";
import { checkDuration } from "./validate.js";

/** Time that a request waits for the other deployments. They may be paused, and the one that failed may recover. */
const FAILOVER_WAIT_MS = 60_000;
/** An estimate can exceed a limit on its input, on its output and on their sum. */
const LOWERINGS_MAX = 3;

export interface Context {
  acquire(target: Target, options: AcquireOptions): Promise<Lease>;
  cluster: Cluster;
  cache: ResourceCache;
  estimator: Estimator;
}

/** A resource that may grant the request, with the function that sends it there. */
export interface Route extends Candidate {
  send(): Promise<Response>;
}

export interface Job {
  routes: Route[];
  /** Without a `load`, it is estimated. */
  options: AcquireOptions;
}

/** Tries each route at most once. The SDK's own retry then starts over with all of them. */
export async function run(
  context: Context,
  { routes, options }: Job,
  reject: (error: unknown) => Response | Promise<Response>,
): Promise<Response> {
  let failed: Promise<Response> | undefined;
  const discard = () => void failed?.then((response) => response.body?.cancel()).catch(() => {});
  for (;;) {
    let granted: { lease: Lease; load: Load };
    try {
      granted = await acquire(context, { routes, options });
    } catch (error) {
      if (failed && (error instanceof Blocked || error instanceof LoadTooLarge)) return failed;
      discard();
      return reject(error);
    }
    discard();

    const { lease, load } = granted;
    const route = routes.find(({ resource }) => resource === lease.resource) as Route;
    routes = routes.filter(({ resource }) => resource !== lease.resource);
    const estimates = context.estimator.of(route.resource);
    const plan = { ...route, estimates, load, isEstimate: options.load === undefined };
    const response = new Exchange(context, lease, plan).run(route.send, options.signal);
    if (routes.length === 0) return response;
    const isRetryable = await response.then(
      ({ status }) => status === 408 || status === 429 || status >= 500,
      () => !options.signal?.aborted,
    );
    if (!isRetryable) return response;
    failed = response;
    const { timeoutMs = Infinity } = options;
    const givenMs = timeoutMs === Infinity ? Infinity : checkDuration("timeoutMs", timeoutMs, 0);
    options = { ...options, timeoutMs: Math.min(givenMs, FAILOVER_WAIT_MS) };
  }
}

/** Acquires from any of the routes. An estimate that is too large is lowered to the capacity. */
async function acquire(context: Context, { routes, options }: Job): Promise<{ lease: Lease; load: Load }> {
  const resources = [...new Set(routes.map(({ resource }) => resource))];
  let load = options.load ?? context.estimator.load(routes);
  for (let lowerings = 0; ; lowerings++) {
    try {
      return { lease: await context.acquire(resources, { ...options, load }), load };
    } catch (error) {
      const mayLower =
        error instanceof LoadTooLarge && options.load === undefined && lowerings < LOWERINGS_MAX;
      const lower = mayLower ? await context.estimator.lower(routes, load, error) : undefined;
      if (lower === undefined) throw error;
      load = lower;
    }
  }
}
