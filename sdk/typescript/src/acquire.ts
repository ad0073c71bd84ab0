/** One acquire, from its first request to a held lease or to the cleanup of what it left behind. */

import { randomUUID } from "node:crypto";
import {
  type Attempt,
  attemptMs,
  type Cluster,
  leaseCall,
  leaseSubject,
  PollInterrupted,
  type RetryOptions,
} from "./cluster.js";
import { Cutoff } from "./cutoff.js";
import { LeaseLost, RateQueueError, Rejected, Unavailable, WaitTimeout } from "./errors.js";
import { type LongPolls, PARK_MS, type Waiter } from "./polls.js";
import { Release } from "./release.js";
import type { Releases } from "./releases.js";
import { endsAcquire, foreign, leaseOf } from "./replies.js";
import { type OnQueued, SplitAcquisition } from "./split.js";
import { type Cancellation, now, sleep } from "./time.js";
import type { Call, NoReply, Reply } from "./transport.js";
import type { AcquireOptions, LeaseView, Load, Target } from "./types.js";
import * as validate from "./validate.js";
import { waitLeftMs } from "./waits.js";

/**
 * Length of a long poll. The server drops a waiter that is silent for 15 s, and one poll and two
 * attempts stay below that, so two of three nodes may hang.
 */
export const HOLD_MS = { min: 1000, max: 5000 };
/** Time that an acquire continues beyond its own timeout while nodes fail or are slow. */
const GRACE_MS = 5000;
/** With less time than this left, a response that says "waiting" is the last one. */
const LAST_POLL_MS = 1000;
/** After an interrupted long poll, the next one is this fraction as long. */
const SHORTEN_TO = 0.75;
/** The server's default wait in the queue. An acquire without a timeout retries an overloaded node for as long. */
export const DEFAULT_WAIT_MS = 600_000;
/** A queue position that ends after this long without a poll has probably ended for that reason. */
const SILENT_MS = 14_000;
/** A grant is extended before use if less than this fraction of its time is certain to be left. */
const CONFIRM_BELOW = 1 / 3;
const REQUEUES_MAX = 3;
const ACQUIRE_BATCH = "/v1/acquire:batch";
/** The server's default. */
const PRIORITY = 5;

/** The fields of an acquire that only a limited `fetch` sets. */
export interface Terms {
  /** The most that the request can use, by dimension. */
  earmark?: Readonly<Record<string, number>> | undefined;
  /** The prices of which one must cover work that its load does not show. */
  priced_by?: readonly string[] | undefined;
  /** The budgets that another lease has charged for this request. */
  paid?: readonly string[] | undefined;
  /** Does not wait out a provider's outage, so that the program gets the provider's own error. */
  try_in_outage?: true | undefined;
}

export interface PoolOptions extends AcquireOptions {
  terms?: Terms;
  /** All resources of a pool of deployments, of which one request may have left some out. */
  wholePool?: readonly string[];
  /** Set if the call began before this acquire. */
  cutoff?: Cutoff;
}

export interface Grant {
  view: LeaseView;
  /** The client's time until which the lease is certainly valid. */
  validUntil: number;
  /** The unparsed headers `RateLimit` and `RateLimit-Policy`. */
  rateLimit?: string | undefined;
  rateLimitPolicy?: string | undefined;
  /** True if the client has sent an extend, after which `unused` needs `extended`. */
  mayBeExtended?: boolean;
  /** Set on a lease that `onUnavailable` granted. Frees its share of the local limits, and debits its usage. */
  releaseLocal?: (used: Load | undefined) => void;
}

/**
 * Returns the time until which a held lease is valid. It counts from before the request was sent
 * and allows for clock drift, so the client always gives up before the server does.
 */
export function validUntil(reply: Reply): number {
  const ttl = leaseOf(reply).expires_in_ms ?? 0;
  return reply.sentAt + ttl - Math.min(ttl / 4, 50 + ttl * 0.0004);
}

function grantOf(view: LeaseView, reply: Reply): Grant {
  const { rateLimit, rateLimitPolicy } = reply;
  return { view, validUntil: validUntil(reply), rateLimit, rateLimitPolicy };
}

export class Acquisition {
  readonly began = now();
  /** One resource, or the members of a pool. */
  readonly resources: [string, ...string[]];
  /** The resource or the pool, for messages. */
  readonly name: string;
  readonly lane: string;
  readonly priority: number;
  readonly load: Load;
  readonly timeoutMs: number;
  readonly ttlMs: number | undefined;
  readonly cutoff: Cutoff;
  key: string;
  /** True if the caller chose the key, which must then name at most one lease. */
  readonly #hasGivenKey: boolean;
  #call: Call;
  readonly #onWait: AcquireOptions["onWait"];
  /** The lease or queue position that the server holds for this acquire. */
  #lease: LeaseView | undefined;
  /** True if a request may have created a lease whose id is unknown. */
  #uncertain = false;
  /** True from the writing of an attempt until its result. */
  #isInFlight = false;
  /** The start of the last poll that found the acquire waiting. */
  #polledAt = Infinity;
  /** The attempt with which `run` began, until the first poll continues it. */
  #first: Attempt | undefined;
  #mayBeExtended = false;
  hasFallback = false;
  /** The end of the timeout and its grace period. A part of a split pool has that of the whole call. */
  #deadline: number;
  #onQueued: OnQueued | undefined;
  /** Set once the pool is split, from when only its parts have leases. It holds the part that has granted. */
  #split: { granted?: Acquisition } | undefined;

  constructor(
    private readonly cluster: Cluster,
    private readonly releases: Releases,
    private readonly polls: LongPolls,
    target: Target,
    private readonly options: PoolOptions,
    readonly retryTimeoutMs: number,
    readonly signal: Cancellation,
  ) {
    const { load = 1, timeoutMs, priority, ttlMs, metadata, idempotencyKey } = options;
    this.resources = validate.checkTarget(target);
    this.name = this.resources.join(", ");
    this.lane = validate.checkLane(options.lane ?? "default");
    this.load = validate.checkLoad("load", load);
    this.timeoutMs = validate.checkTimeout(timeoutMs);
    this.cutoff = options.cutoff ?? new Cutoff(this.name, this.timeoutMs, cluster.nextOverload);
    this.ttlMs = ttlMs === undefined ? undefined : validate.checkDuration("ttlMs", ttlMs, 1);
    this.#deadline = this.began + this.timeoutMs + GRACE_MS;
    this.#onWait = options.onWait;
    this.priority = priority === undefined ? PRIORITY : validate.checkInteger("priority", priority, 0, 9);
    const isPool = this.resources.length > 1;
    const body = {
      any_of: isPool ? this.resources : undefined,
      lane: options.lane == null ? undefined : this.lane,
      load: this.load,
      wait_ms: this.timeoutMs,
      priority,
      ttl_ms: this.ttlMs,
      metadata: metadata === undefined ? undefined : validate.checkMetadata(metadata),
      ...options.terms,
    };
    this.key = idempotencyKey == null ? randomUUID() : validate.checkIdempotencyKey(idempotencyKey);
    this.#hasGivenKey = idempotencyKey === this.key;
    this.#call = {
      method: "POST",
      path: isPool ? "/v1/acquire" : `/v1/resources/${encodeURIComponent(this.name)}/acquire`,
      // Acquires of a fast global resource stay in the client's region, and other requests do not.
      subject: `resource ${this.resources[0]}`,
      body,
      headers: { "idempotency-key": this.key },
      holdMs: 0,
      pool: "acquire",
      onWrite: (timeoutMs, holdMs) => this.#onWrite(timeoutMs, holdMs),
      batch: { path: ACQUIRE_BATCH, fields: { resource: isPool ? undefined : this.name, key: this.key } },
    };
  }

  #onWrite(timeoutMs: number, holdMs: number): number | undefined {
    const deadlineMs = holdMs ? timeoutMs : this.cutoff.deadlineMs(timeoutMs);
    if (deadlineMs === undefined) this.signal.abort(this.cutoff.rejection());
    else this.#isInFlight = true;
    return deadlineMs;
  }

  /** Acquires, and waits in the queue across requests and nodes. Call `abandon` after a failure. */
  run(windowMs: number, holdMsUsual: number): Promise<Grant> {
    const { wholePool = this.resources } = this.options;
    if (wholePool.length === 1 || this.#hasGivenKey) return this.#runWhole(windowMs, holdMsUsual);
    return this.#runPool(wholePool, windowMs, holdMsUsual);
  }

  /** A pool that turns out to have several placements is left to `split.ts`. */
  async #runPool(wholePool: readonly string[], windowMs: number, holdMs: number): Promise<Grant> {
    const { cluster, releases, polls, resources, began, timeoutMs, signal } = this;
    if (!this.#split && !cluster.placements.splits(resources, wholePool)) {
      try {
        return await this.#runWhole(windowMs, holdMs);
      } catch (error) {
        if (!cluster.placements.learn(error)) throw error;
      }
    }
    this.abandon();
    const split: { granted?: Acquisition } = {};
    this.#split = split;

    const acquire = async (names: string[], waitMs: number, budgetMs: number, onQueued: OnQueued) => {
      const options = { ...this.options, load: this.load, timeoutMs: waitMs, cutoff: this.cutoff };
      const part = new Acquisition(cluster, releases, polls, names, options, this.retryTimeoutMs, signal);
      [part.hasFallback, part.#deadline, part.#onQueued] = [this.hasFallback, this.#deadline, onQueued];
      try {
        const grant = await part.#runWhole(budgetMs, holdMs);
        split.granted = part;
        return grant;
      } catch (error) {
        part.abandon();
        throw error;
      }
    };
    const queue = `${this.priority} ${this.lane}`;
    const call = { resources, wholePool, queue, began, timeoutMs, signal, acquire };
    return new SplitAcquisition(cluster, call).run(windowMs);
  }

  async #runWhole(windowMs: number, holdMsUsual: number): Promise<Grant> {
    this.signal.throwIfAborted();
    const leftMs = Math.max(this.#deadline - now(), LAST_POLL_MS);
    const first = this.cluster.start(this.#call, Math.min(attemptMs(windowMs), leftMs), this.signal);
    try {
      const grant = this.#immediateGrant(await first.result);
      if (grant) return grant;
    } catch {
      // The first poll gets the same error, and handles it.
    }
    this.#first = first;
    for (let requeues = 0; ; requeues++) {
      try {
        return await this.#queue(windowMs, holdMsUsual);
      } catch (error) {
        if (!this.#wasDropped(error)) throw error;
        if (requeues === REQUEUES_MAX || now() >= this.began + this.timeoutMs)
          throw new (this.timeoutMs === 0 ? Rejected : WaitTimeout)(error.message);
        this.#renew();
      }
    }
  }

  /** Returns the grant in a first response that needs nothing else, as most do. */
  #immediateGrant(reply: Reply | NoReply): Grant | undefined {
    if ("failure" in reply || reply.status !== 200 || this.signal.aborted) return undefined;
    this.cluster.recordReply(this.#call, reply);
    const view = this.#read(reply);
    const grant = grantOf(view, reply);
    const isUsable =
      view.state === "held" && grant.validUntil - now() > (view.expires_in_ms ?? 0) * CONFIRM_BELOW;
    return isUsable ? grant : undefined;
  }

  /** Returns true if the grant has lapsed unseen, or if the server dropped the waiter because it was silent. */
  #wasDropped(error: unknown): error is LeaseLost {
    if (!(error instanceof LeaseLost) || this.#hasGivenKey) return false;
    return error.state === "lapsed" || (error.state === "cancelled" && now() - this.#polledAt > SILENT_MS);
  }

  /** Makes this a request for a new queue position. */
  #renew(): void {
    const { body, batch } = this.#call;
    this.#forget();
    this.key = randomUUID();
    this.#polledAt = Infinity;
    this.#call = {
      ...this.#call,
      body: { ...body, wait_ms: waitLeftMs(this.timeoutMs, now() - this.began) },
      headers: { "idempotency-key": this.key },
      batch: { path: ACQUIRE_BATCH, fields: { ...batch?.fields, key: this.key } },
    };
  }

  async #queue(windowMs: number, holdMsUsual: number): Promise<Grant> {
    let holdMsMax = HOLD_MS.max;
    const deadline = this.#deadline;
    // The first request is no long poll, so that the client learns the lease id at once.
    let holdMs = 0;
    let interrupted: PollInterrupted | undefined;
    let waiter: Waiter | undefined;
    let grant: Grant;
    try {
      for (;;) {
        const reply = await this.#poll(holdMs, windowMs);
        if (reply instanceof PollInterrupted) {
          [interrupted, holdMs] = [reply, 0];
          continue;
        }
        const view = this.#read(reply);
        if (view.state === "held") {
          grant = grantOf(view, reply);
          break;
        }
        this.#polledAt = reply.sentAt;
        if (view.deferred && this.timeoutMs === 0) {
          const message = `${this.name}: the grant arrived late, and its load no longer fits.`;
          throw new Rejected(message, { retryAfterMs: view.retry_after_ms });
        }
        if (now() > deadline - LAST_POLL_MS) {
          throw new WaitTimeout(`${this.name}: still queued after ${this.timeoutMs} ms. Raise timeoutMs.`);
        }

        this.#onQueued?.(view);
        const retryAfterMs = view.retry_after_ms ?? 0;
        this.#onWait?.({ position: view.position ?? 0, retryAfterMs });
        if (interrupted?.url === reply.url) {
          // The node is healthy, so something on the path ends requests after that time.
          const shorter = Math.floor(interrupted.afterMs * SHORTEN_TO);
          holdMsMax = Math.min(holdMsMax, Math.max(HOLD_MS.min, shorter));
          if (interrupted.afterMs < HOLD_MS.min) await sleep(HOLD_MS.min - interrupted.afterMs, this.signal);
        }
        interrupted = undefined;
        waiter ??= this.#join(view.id);
        if (!this.polls.claim(waiter)) {
          const leftMs = this.began + this.timeoutMs - now();
          await this.polls.park(waiter, retryAfterMs, leftMs > 0 ? leftMs : PARK_MS.min, this.signal);
        }
        // The polls of a large backlog notice a hung node, so its long polls need not be short.
        const wantedMs = this.polls.isCrowded ? HOLD_MS.max : holdMsUsual;
        holdMs = waiter.hasSlot ? Math.min(wantedMs, holdMsMax) : 0;
      }
    } finally {
      if (waiter) this.polls.leave(waiter);
    }
    return this.#confirm(grant, windowMs);
  }

  /** Joins the client's waiters. Its short polls are batched with theirs from then on. */
  #join(leaseId: string): Waiter {
    const { batch } = this.#call;
    this.#call = { ...this.#call, batch: batch && { ...batch, group: leaseSubject(leaseId) } };
    return this.polls.join(`${this.name} ${this.priority} ${this.lane}`, leaseId);
  }

  /** Sends the acquire once, with retries. */
  async #poll(holdMs: number, budgetMs: number): Promise<Reply | PollInterrupted> {
    const first = this.#first;
    this.#first = undefined;
    if (!first) this.signal.throwIfAborted();
    const onFailure = ({ noEffect }: Unavailable) => {
      this.#uncertain ||= !noEffect;
      this.#isInFlight = false;
    };
    try {
      const options = { ...this.#retries(budgetMs, first?.sentAt), first, onFailure };
      return await this.cluster.call(holdMs ? { ...this.#call, holdMs } : this.#call, options);
    } catch (error) {
      if (error instanceof PollInterrupted) return error;
      if (this.signal.aborted || !(error instanceof RateQueueError)) this.#uncertain ||= this.#isInFlight;
      else if (endsAcquire(error)) this.#forget(error);
      if (!(error instanceof Unavailable) || !error.noEffect || this.#lease === undefined) throw error;
      const { message, requestId } = error;
      throw new Unavailable(`${this.name}: lost contact while queued. ${message}`, { requestId });
    } finally {
      this.#isInFlight = false;
    }
  }

  /** Returns the options of a request whose failure is an outage. `budgetMs` is the length of its window. */
  #retries(budgetMs: number, started = now()): RetryOptions {
    const { signal, timeoutMs, cutoff, hasFallback } = this;
    let patienceMs = timeoutMs === validate.DURATION_MS_MAX ? DEFAULT_WAIT_MS : Infinity;
    if (timeoutMs === 0) patienceMs = Math.min(this.retryTimeoutMs, budgetMs + LAST_POLL_MS, GRACE_MS);
    const isQueued = this.#polledAt < Infinity;
    const acquire = { timeoutMs, cutoff, hasFallback, isQueued, until: started + patienceMs };
    // The process may have been busy until after the deadline, and the node still needs time to respond.
    return { budgetMs, until: Math.max(this.#deadline, started + LAST_POLL_MS), signal, acquire };
  }

  #read(reply: Reply): LeaseView {
    try {
      const view = leaseOf(reply);
      if (!this.resources.includes(view.resource)) throw foreign(reply);
      this.#lease = view;
      this.cluster.nodes.prefer(leaseSubject(view.id), this.cluster.nodes.first(this.#call.subject));
      return view;
    } catch (error) {
      if (error instanceof LeaseLost) this.#forget(error);
      else this.#uncertain = true;
      throw error;
    }
  }

  /** Extends a lease of which little is certain to be left, as after a long poll. */
  async #confirm(grant: Grant, budgetMs: number): Promise<Grant> {
    const { view } = grant;
    let until = grant.validUntil;
    const left = until - now();
    if (left < (view.expires_in_ms ?? 0) * CONFIRM_BELOW) {
      this.#mayBeExtended = true;
      const options = left > 0 ? { budgetMs: left / 2, signal: this.signal } : this.#retries(budgetMs);
      try {
        until = validUntil(
          await this.cluster.call(leaseCall(view.id, "extend", { ttl_ms: this.ttlMs }), options),
        );
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        if (left <= 0) throw new Unavailable(`${this.name}: cannot confirm the lease. ${error.message}`);
      }
    }
    if (until <= now()) throw new LeaseLost(`${this.name}: the lease expired before use. Raise ttlMs.`);
    this.signal.throwIfAborted();
    return { ...grant, validUntil: until, mayBeExtended: this.#mayBeExtended };
  }

  #forget(error?: RateQueueError): void {
    // A rejection is not retained, so a node may still grant an earlier attempt.
    if (error && !(error instanceof LeaseLost) && !this.#lease && !this.#hasGivenKey) return;
    // A grant that expired on its way here stays billed until it is released as unused.
    const hasExpired = error instanceof LeaseLost && error.state === "expired";
    if (!hasExpired || this.#hasGivenKey) this.#lease = undefined;
    else if (error.leaseId) this.#lease ??= { id: error.leaseId, resource: this.name, state: "expired" };
    this.#uncertain = false;
  }

  /** Releases, in the background, any lease or queue position that this acquire left behind. */
  abandon(): void {
    this.#split?.granted?.abandon();
    if (this.#split) return;
    const { cluster, releases, name } = this;
    const release = (view: LeaseView) => this.#release(view);
    if (this.#lease) cluster.background(release(this.#lease));
    else if (this.#uncertain)
      cluster.background(releases.cleanups.run(name, this.#call, this.#hasGivenKey, release));
  }

  #release(view: LeaseView): Promise<void> {
    // Another acquire with the caller's key may be using the lease.
    const report = this.#hasGivenKey
      ? { used: zero(this.load) }
      : { unused: true, extended: this.#mayBeExtended };
    // That key may also be in use again by the time of a late retry.
    const until = this.#hasGivenKey ? now() + this.cluster.settings.retryTimeoutMs : Infinity;
    return this.releases.send(new Release(this.cluster, view, report), until, true);
  }
}

/** Returns a usage of zero in the shape of the load. */
export function zero(load: Load): Load {
  return typeof load === "number" ? 0 : Object.fromEntries(Object.keys(load).map((name) => [name, 0]));
}
