/** One request in a pool: chooses among the deployments, and moves on when one of them fails. */

import { PROVIDERS } from "./data.generated.js";
import { Blocked, LoadTooLarge, NotFound } from "./errors.js";
import { Health } from "./health.js";
import {
  acquire,
  type Context,
  exchangeOf,
  type Granted,
  type JobOptions,
  type Reject,
  type Route,
} from "./job.js";
import { discardBody } from "./pass-through.js";
import { PLACEMENT_DOWN } from "./split.js";
import { now } from "./time.js";
import type { AcquireOptions } from "./types.js";
import { checkDuration } from "./validate.js";

/** Time that a request waits for the other deployments. They may be paused, and the one that failed may recover. */
const FAILOVER_WAIT_MS = 60_000;

/** The facts that a client retains about one deployment and model. */
export interface Memory {
  health: Health;
  usesOwnModel: boolean;
}

/**
 * A deployment that one request may go to. `{model}` is the model of the SDK's request. If that
 * resource does not exist, it is the model of the rewritten request, which differs when one of the
 * two names an Azure deployment.
 */
export class Choice {
  route: Route;
  isProbe = false;
  readonly #memory: Memory;

  constructor(
    context: Context,
    private readonly bySource: Route,
    private readonly byOwn: Route,
  ) {
    const key = `${bySource.resource} ${bySource.endpoint.url.origin}`;
    this.#memory = context.deployments.get(key) ?? { health: new Health(), usesOwnModel: false };
    context.deployments.set(key, this.#memory);
    this.route = this.#memory.usesOwnModel ? byOwn : bySource;
  }

  get health(): Health {
    return this.#memory.health;
  }

  get hasOtherName(): boolean {
    return this.byOwn.resource !== this.bySource.resource;
  }

  useOtherName(): void {
    this.#memory.usesOwnModel = this.route === this.bySource;
    this.route = this.#memory.usesOwnModel ? this.byOwn : this.bySource;
  }
}

export interface PoolJob {
  choices: Choice[];
  options: JobOptions;
  /** False for an SDK's retry, which may be its last attempt. */
  mayProbe: boolean;
}

interface Result {
  response: Promise<Response>;
  /** True if another deployment may not have the error. */
  movesOn: boolean;
  /** True if the error may not recur, even at the same deployment. */
  isRetryable: boolean;
  isThrottled: boolean;
}

/** Tries each deployment at most once. The SDK's own retry then starts over. */
export async function runPool(context: Context, job: PoolJob, reject: Reject): Promise<Response> {
  let { choices } = job;
  let options: JobOptions = { ...job.options, wholePool: choices.map(({ route }) => route.resource) };
  let failure: Result | undefined;
  for (;;) {
    let granted: Granted & { choice: Choice };
    try {
      granted = await choose(context, { ...job, choices, options }, !failure?.isRetryable);
    } catch (error) {
      if (failure?.isRetryable && isNotGranted(error)) return failure.response;
      discard(failure);
      return reject(error);
    }

    const { choice } = granted;
    choices = choices.filter((each) => each !== choice);
    const result = await send(context, choice, granted, options);
    // One deployment's revoked key must not hide an error that a retry may overcome.
    const keepsFailure = result.movesOn && !result.isRetryable && failure?.isRetryable;
    discard(keepsFailure ? result : failure);
    failure = keepsFailure && failure ? failure : result;
    // Waiting out a pause is better than trying a deployment that is down.
    const isLast = choices.every(({ health }) => result.isThrottled && health.isDown);
    if (!result.movesOn || isLast) return failure.response;
    if (result.isRetryable && !choice.health.isDown) {
      const { timeoutMs = Infinity } = options;
      const givenMs = timeoutMs === Infinity ? Infinity : checkDuration("timeoutMs", timeoutMs, 0);
      options = { ...options, timeoutMs: Math.min(givenMs, FAILOVER_WAIT_MS) };
    }
  }
}

function discard(result: Result | undefined): void {
  result?.response.then(discardBody, () => {});
}

function isNotGranted(error: unknown): boolean {
  return error instanceof Blocked || error instanceof LoadTooLarge;
}

/** Sends the request to one deployment, and records what that shows about its health. */
async function send(
  context: Context,
  choice: Choice,
  granted: Granted,
  options: JobOptions,
): Promise<Result> {
  const { route, health } = choice;
  const exchange = exchangeOf(context, route, granted, options);
  const sentAt = now();
  const response = exchange.run(route);
  const received = await response.catch(() => undefined);
  const status = received?.status;
  const { retryable, misconfigured } = PROVIDERS.pools;
  const isRetryable = status === undefined || status >= 500 || retryable.includes(status);
  const hasFailed = isRetryable || misconfigured.includes(status);
  // A proxy's rejection for one tenant's budget says nothing about the deployment's health either.
  const isThrottled = exchange.isThrottled || received?.headers.has("ratequeue-budget") === true;

  // An abort counts as a failure, because that is how the SDK's timeout ends a hung request.
  const cause = status === undefined ? "no response" : `status ${status}`;
  const name = `deployment ${route.resource}`;
  const isAbort = status === undefined && options.signal?.aborted;
  const counts = !isAbort || choice.isProbe || health.claimAbort(sentAt, now());
  if (!hasFailed || isThrottled) health.recordSuccess();
  else if (counts && health.recordFailure(now(), choice.isProbe)) {
    context.cluster.warn(`${name} keeps failing (${cause}), so it comes last until a probe succeeds.`);
  } else if (!options.signal?.aborted) context.cluster.warnOnce(`${name} failed (${cause}).`);
  return { response, movesOn: hasFailed && !options.signal?.aborted, isRetryable, isThrottled };
}

/** Acquires a deployment that is up. As a `lastResort`, when none of those grants, takes a free one that is down. */
async function choose(context: Context, { choices, options, mayProbe }: PoolJob, lastResort: boolean) {
  for (const each of choices) each.isProbe = mayProbe && each.health.claimProbe(now());
  const isAnyUp = choices.some(({ health }) => !health.isDown);
  const preferred = choices.filter(({ health, isProbe }) => !isAnyUp || isProbe || !health.isDown);
  const began = now();
  let candidates = preferred;
  let winner: Choice | undefined;
  try {
    for (;;) {
      const granted = await acquireNamed(context, candidates, options);
      winner = granted.choice;
      // The grant of one that has gone down during the wait is given up for the others.
      const up = candidates.filter(({ health }) => !health.isDown);
      if (up.includes(winner) || winner.isProbe || up.length === 0) return granted;
      candidates = up;
      await exchangeOf(context, winner.route, granted, options).skip();
    }
  } catch (error) {
    let others = choices.filter((each) => !preferred.includes(each));
    let timeoutMs: AcquireOptions["timeoutMs"] = 0;
    if (error instanceof Blocked && error.code === PLACEMENT_DOWN) {
      // The request has not had its wait. It waits for all deployments, because a region may return.
      others = [...new Set([...candidates, ...others, ...preferred])];
      timeoutMs = options.timeoutMs;
    }
    if (!lastResort || others.length === 0 || !isNotGranted(error)) throw error;
    if (timeoutMs && timeoutMs !== Infinity) {
      timeoutMs = Math.max(checkDuration("timeoutMs", timeoutMs, 0) - (now() - began), 0);
    }
    const granted = await acquireNamed(context, others, { ...options, timeoutMs }).catch((second) => {
      throw isNotGranted(second) ? error : second;
    });
    winner = granted.choice;
    return granted;
  } finally {
    for (const each of preferred) if (each.isProbe && each !== winner) each.health.cancelProbe();
  }
}

/** Acquires any of the choices. One whose resource does not exist gets its other name. */
async function acquireNamed(context: Context, choices: Choice[], options: AcquireOptions) {
  const attempt = () =>
    acquire(
      context,
      choices.map(({ route }) => route),
      options,
    );
  const granted = await attempt().catch(async (error) => {
    if (!(error instanceof NotFound) || error.budget) throw error;
    const renamable = choices.filter((each) => each.hasOtherName);
    await Promise.all(renamable.map(({ route }) => context.cache.refresh(route.resource)));
    const missing = renamable.filter(({ route }) => !context.cache.known(route.resource));
    if (missing.length === 0) throw error;
    for (const each of missing) each.useOtherName();
    return attempt();
  });
  return {
    ...granted,
    choice: choices.find(({ route }) => route.resource === granted.lease.grant.view.resource) as Choice,
  };
}
