/** One request of the application: acquires its lease, and sends it. */

import type { Cluster } from "./cluster.js";
import { LoadTooLarge } from "./errors.js";
import type { Candidate, Estimator } from "./estimator.js";
import { Exchange } from "./exchange.js";
import type { Lease } from "./lease.js";
import type { Memory } from "./pool.js";
import type { Recent } from "./recent.js";
import type { ResourceCache } from "./resource-cache.js";
import type { AcquireOptions, Load, Target } from "./types.js";

/** An estimate can exceed a limit on its input, on its output and on their sum. */
const LOWERINGS_MAX = 3;

export interface Context {
  acquire(target: Target, options: AcquireOptions): Promise<Lease>;
  cluster: Cluster;
  cache: ResourceCache;
  estimator: Estimator;
  deployments: Recent<Memory>;
}

/** A resource that may grant the request, with the function that sends it there. */
export interface Route extends Candidate {
  send(): Promise<Response>;
}

export interface Granted {
  lease: Lease;
  load: Load;
}

/** Turns the error of an acquire into the request's result. */
export type Reject = (error: unknown) => Response | Promise<Response>;

/** Sends a request under a lease. Without a `load` in the options, it is estimated. */
export function run(
  context: Context,
  route: Route,
  options: AcquireOptions,
  reject: Reject,
): Promise<Response> {
  return acquire(context, [route], options).then(
    (granted) => exchangeOf(context, route, granted, options).run(route.send, options.signal),
    reject,
  );
}

export function exchangeOf(
  context: Context,
  route: Route,
  { lease, load }: Granted,
  options: AcquireOptions,
): Exchange {
  const estimates = context.estimator.of(route.resource);
  return new Exchange(context, lease, { ...route, estimates, load, isEstimate: options.load === undefined });
}

/** Acquires from any of the routes. An estimate that is too large is lowered to the capacity. */
export async function acquire(context: Context, routes: Route[], options: AcquireOptions): Promise<Granted> {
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
