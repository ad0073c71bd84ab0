/** One acquire, from its first request to a held lease or to the cleanup of what it left behind. */

import { randomUUID } from "node:crypto";
import {
  ATTEMPT_MS,
  type Attempt,
  attemptMs,
  BACKOFF_MS,
  type Cluster,
  leaseCall,
  leaseSubject,
  PollInterrupted,
  type RetryOptions,
} from "./cluster.js";
import type { Outcome } from "./deferred.js";
import { AuthError, LeaseLost, RateQueueError, Rejected, Unavailable, WaitTimeout } from "./errors.js";
import { type LongPolls, PARK_MS, type Waiter } from "./polls.js";
import { Release } from "./release.js";
import type { Releases } from "./releases.js";
import { endsAcquire, foreign, leaseOf, NOT_ENABLED, OVERLOADED } from "./replies.js";
import { type OnQueued, SplitAcquisition } from "./split.js";
import { now, type Signal, sleep } from "./time.js";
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
/** An acquire gives up after this long if its requests keep failing while others of its resource are decided. */
const OVERLOAD_MS = 30_000;
/** A queue position that ends after this long without a poll has probably ended for that reason. */
const SILENT_MS = 14_000;
/** A grant is extended before use if less than this fraction of its time is certain to be left. */
const CONFIRM_BELOW = 1 / 3;
const REQUEUES_MAX = 3;
const ACQUIRE_BATCH = "/v1/acquire:batch";
/** The server's default. */
const PRIORITY = 5;

export interface PoolOptions extends AcquireOptions {
  /** All resources of a pool of deployments, of which one request may have left some out. */
  wholePool?: readonly string[];
}

export interface Grant {
  view: LeaseView;
  /** The client's time until which the lease is certainly valid. */
  validUntil: number;
  /** The unparsed `RateLimit` header. */
  rateLimit?: string | undefined;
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

export class Acquisition {
  readonly began = now();
  /** One resource, or the members of a pool. */
  readonly resources: [string, ...string[]];
  /** The resource or the pool, for messages. */
  readonly name: string;
  readonly lane: string;
  readonly load: Load;
  readonly timeoutMs: number;
  readonly ttlMs: number | undefined;
  key: string;
  /** True if the caller chose the key, which must then name at most one lease. */
  readonly #hasGivenKey: boolean;
  readonly #priority: number | undefined;
  #call: Call;
  readonly #onWait: AcquireOptions["onWait"];
  /** The lease or queue position that the server holds for this acquire. */
  #lease: LeaseView | undefined;
  /** True if a request may have created a lease whose id is unknown. */
  #uncertain = false;
  /** The start of the first of the requests that have failed in a row. */
  #failingSince = Infinity;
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
    readonly signal: Signal,
  ) {
    const { load = 1, timeoutMs = Infinity, priority, ttlMs, metadata, idempotencyKey } = options;
    this.resources = validate.checkTarget(target);
    this.name = this.resources.join(", ");
    this.lane = validate.checkLane(options.lane ?? "default");
    this.load = validate.checkLoad("load", load);
    this.timeoutMs =
      timeoutMs === Infinity ? validate.DURATION_MS_MAX : validate.checkDuration("timeoutMs", timeoutMs, 0);
    this.ttlMs = ttlMs === undefined ? undefined : validate.checkDuration("ttlMs", ttlMs, 1);
    this.#deadline = this.began + this.timeoutMs + GRACE_MS;
    this.#onWait = options.onWait;
    this.#priority = priority === undefined ? undefined : validate.checkInteger("priority", priority, 0, 9);
    const isPool = this.resources.length > 1;
    const body = {
      any_of: isPool ? this.resources : undefined,
      lane: this.lane === "default" ? undefined : this.lane,
      load: this.load,
      wait_ms: this.timeoutMs,
      priority: this.#priority,
      ttl_ms: this.ttlMs,
      metadata: metadata === undefined ? undefined : validate.checkMetadata(metadata),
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
      failsFast: false,
      batch: { path: ACQUIRE_BATCH, fields: { resource: isPool ? undefined : this.name, key: this.key } },
    };
  }

  /** Acquires, and waits in the queue across requests and nodes. Call `abandon` after a failure. */
  run(retryTimeoutMs: number, holdMsUsual: number): Promise<Grant> {
    const { wholePool = this.resources } = this.options;
    if (wholePool.length === 1 || this.#hasGivenKey) return this.#runWhole(retryTimeoutMs, holdMsUsual);
    return this.#runPool(wholePool, retryTimeoutMs, holdMsUsual);
  }

  /** A pool that turns out to have several placements is left to `split.ts`. */
  async #runPool(wholePool: readonly string[], retryTimeoutMs: number, holdMs: number): Promise<Grant> {
    const { cluster, releases, polls, resources, began, timeoutMs, signal } = this;
    if (!this.#split && !cluster.placements.splits(resources, wholePool)) {
      try {
        return await this.#runWhole(retryTimeoutMs, holdMs);
      } catch (error) {
        if (!cluster.placements.learn(error)) throw error;
      }
    }
    this.abandon();
    const split: { granted?: Acquisition } = {};
    this.#split = split;

    const acquire = async (names: string[], waitMs: number, budgetMs: number, onQueued: OnQueued) => {
      const options = { ...this.options, load: this.load, timeoutMs: waitMs };
      const part = new Acquisition(cluster, releases, polls, names, options, signal);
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
    const queue = `${this.#priority ?? PRIORITY} ${this.lane}`;
    const call = { resources, wholePool, queue, began, timeoutMs, signal, acquire };
    return new SplitAcquisition(cluster, call).run(retryTimeoutMs);
  }

  async #runWhole(retryTimeoutMs: number, holdMsUsual: number): Promise<Grant> {
    this.signal.throwIfAborted();
    // With a fallback, such a failure could start an outage.
    this.#call.failsFast = this.timeoutMs === 0 && !this.hasFallback;
    if (!this.#isNodeOverloaded) {
      const leftMs = Math.max(this.#deadline - now(), LAST_POLL_MS);
      const first = this.cluster.start(this.#call, Math.min(attemptMs(retryTimeoutMs), leftMs), this.signal);
      try {
        const grant = this.#immediateGrant(await first.result);
        if (grant) return grant;
      } catch {
        // The first poll gets the same error, and handles it.
      }
      this.#first = first;
    }
    for (let requeues = 0; ; requeues++) {
      try {
        return await this.#queue(retryTimeoutMs, holdMsUsual);
      } catch (error) {
        if (requeues === REQUEUES_MAX || !this.#mayRequeue(error)) throw error;
        this.#renew();
      }
    }
  }

  get #isNodeOverloaded(): boolean {
    const { nodes } = this.cluster;
    return nodes.overload.applies(nodes.first(this.#call.subject));
  }

  /** Returns the grant in a first response that needs nothing else, as most do. */
  #immediateGrant(reply: Reply | NoReply): Grant | undefined {
    if ("failure" in reply || reply.status !== 200 || this.signal.aborted) return undefined;
    this.cluster.recordReply(this.#call, reply);
    const view = this.#read(reply);
    const until = validUntil(reply);
    if (view.state !== "held" || until - now() <= (view.expires_in_ms ?? 0) * CONFIRM_BELOW) return undefined;
    this.cluster.nodes.overload.recordTimely(reply.url);
    this.#recordServed();
    return { view, validUntil: until, rateLimit: reply.rateLimit };
  }

  /** Returns true if the server dropped the waiter because this process was silent, and it may queue again. */
  #mayRequeue(error: unknown): boolean {
    const isDropped = error instanceof LeaseLost && ["cancelled", "lapsed"].includes(error.state ?? "");
    const wasSilent = now() - this.#polledAt > SILENT_MS;
    return isDropped && wasSilent && !this.#hasGivenKey && now() < this.began + this.timeoutMs;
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

  async #queue(retryTimeoutMs: number, holdMsUsual: number): Promise<Grant> {
    let holdMsMax = HOLD_MS.max;
    const deadline = this.#deadline;
    // The first request is no long poll, so that the client learns the lease id at once.
    let holdMs = 0;
    let interrupted: PollInterrupted | undefined;
    let waiter: Waiter | undefined;
    let grant: Grant;
    try {
      for (;;) {
        const reply = await this.#poll(holdMs, retryTimeoutMs, deadline);
        if (reply === undefined || reply instanceof PollInterrupted) {
          [interrupted, holdMs] = [reply, 0];
          continue;
        }
        const view = this.#read(reply);
        if (view.state === "held") {
          grant = { view, validUntil: validUntil(reply), rateLimit: reply.rateLimit };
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
    return this.#confirm(grant);
  }

  /** Joins the client's waiters. Its short polls are batched with theirs from then on. */
  #join(leaseId: string): Waiter {
    const { batch } = this.#call;
    this.#call = { ...this.#call, batch: batch && { ...batch, group: leaseSubject(leaseId) } };
    return this.polls.join(`${this.name} ${this.#priority ?? PRIORITY} ${this.lane}`, leaseId);
  }

  /** Sends the acquire once, with retries. Returns undefined if it must be repeated after an overload. */
  async #poll(
    holdMs: number,
    budgetMs: number,
    deadline: number,
  ): Promise<Reply | PollInterrupted | undefined> {
    const { signal, hasFallback } = this;
    const first = this.#first;
    this.#first = undefined;
    if (!first) signal.throwIfAborted();
    const started = first?.sentAt ?? now();
    // An overloaded node decides few acquires, so one that it decides at any time of this poll counts.
    // A first attempt began before any overload, which may be the timeouts of a node that has just hung.
    const windowMs = !first && this.#isNodeOverloaded ? Infinity : budgetMs - ATTEMPT_MS.fair;
    let requiredMs = 0;
    const onUncertain = () => {
      this.#uncertain = true;
    };
    const onOverloaded = (retryAfterMs: number) => {
      requiredMs = retryAfterMs;
    };
    // The process may have been busy until after the deadline, and the node still needs time to respond.
    const until = Math.max(deadline, started + LAST_POLL_MS);
    try {
      const options = {
        first,
        budgetMs,
        until,
        signal,
        hasFallback,
        onUncertain,
        onOverloaded,
        isAcquire: true,
      };
      const reply = await this.cluster.call(holdMs ? { ...this.#call, holdMs } : this.#call, options);
      this.#recordServed();
      return reply;
    } catch (error) {
      if (error instanceof PollInterrupted) return error;
      if (signal.aborted || !(error instanceof RateQueueError)) onUncertain();
      else if (endsAcquire(error)) {
        this.#recordServed();
        this.#forget(error);
      } else if (error instanceof Unavailable && this.#servesOthers(error, started, windowMs)) {
        this.#failingSince = Math.min(this.#failingSince, started);
        await sleep(this.#overloadBackoff(error, requiredMs, deadline), signal);
        return undefined;
      }
      if (!(error instanceof Unavailable) || !error.noEffect) throw error;

      const { status, requestId, code } = error;
      if (this.#lease !== undefined) {
        throw new Unavailable(`${this.name}: lost contact while queued. ${error.message}`, { requestId });
      }
      if (code === OVERLOADED && this.timeoutMs === 0) {
        throw new Rejected(error.message, { code, status, requestId });
      }
      throw error;
    }
  }

  #recordServed(): void {
    this.#failingSince = Infinity;
    this.cluster.servedAt.set(this.name, now());
  }

  /** Returns true if nodes kept deciding other acquires of the resource while this one failed. That is no outage. */
  #servesOthers({ code }: Unavailable, started: number, windowMs: number): boolean {
    const servedAt = this.cluster.servedAt.get(this.name) ?? -Infinity;
    return servedAt > Math.max(started, now() - windowMs) && code !== NOT_ENABLED;
  }

  /** Returns the delay before an acquire that failed in an overload is repeated. Throws if its time is up. */
  #overloadBackoff(error: Unavailable, requiredMs: number, deadline: number): number {
    const { code, status, requestId, noEffect } = error;
    const retryAfterMs = requiredMs + Math.ceil(Math.random() * BACKOFF_MS.max);
    const message = `${this.name}: the nodes are completing other acquires of this client, but not this one. ${error.message}`;
    if (this.timeoutMs === 0) throw new Rejected(message, { code, status, requestId, retryAfterMs });
    const until =
      code === OVERLOADED && noEffect ? deadline : Math.min(deadline, this.#failingSince + OVERLOAD_MS);
    if (now() + retryAfterMs > until - LAST_POLL_MS)
      throw new WaitTimeout(message, { requestId, retryAfterMs });
    return retryAfterMs;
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
  async #confirm({ view, validUntil: until, rateLimit }: Grant): Promise<Grant> {
    const left = until - now();
    if (left < (view.expires_in_ms ?? 0) * CONFIRM_BELOW) {
      this.#mayBeExtended = true;
      const options = { budgetMs: left > 0 ? left / 2 : 1000, signal: this.signal };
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
    return { view, validUntil: until, rateLimit, mayBeExtended: this.#mayBeExtended };
  }

  #forget(error?: RateQueueError): void {
    // A grant that expired on its way here stays billed until it is released as unused.
    const hasExpired = error instanceof LeaseLost && error.state === "expired";
    if (!hasExpired || this.#hasGivenKey) this.#lease = undefined;
    else if (error.leaseId) this.#lease ??= { id: error.leaseId, resource: this.name, state: "expired" };
    this.#uncertain = false;
  }

  /** Releases, in the background, any lease or queue position that this acquire left behind. */
  abandon(): void {
    this.#split?.granted?.abandon();
    if (this.#split || (this.#lease === undefined && !this.#uncertain)) return;
    this.#call.failsFast = false;
    if (this.#isNodeOverloaded && this.#defer()) return;
    const { abandoning } = this.releases;
    abandoning.add(this);
    this.cluster.background(this.#release().finally(() => abandoning.delete(this)));
  }

  /** Defers a cleanup by key, unless the caller chose the key, which may be in use again by its turn. */
  #defer(): boolean {
    if (this.#lease !== undefined || this.#hasGivenKey) return false;
    const send = () => this.#releaseDeferred();
    return this.releases.deferred.add({ name: this.name, subject: this.#call.subject, send });
  }

  /** Repeats the acquire with its key, which is the only way to find a lease whose id never arrived. */
  async #find(call: Call, options: RetryOptions = {}): Promise<LeaseView> {
    try {
      return this.#read(await this.cluster.call(call, { ...options, detached: true }));
    } catch (error) {
      if (error instanceof LeaseLost) this.#forget(error);
      if (this.#lease === undefined) throw error;
      return this.#lease;
    }
  }

  async #release(): Promise<void> {
    try {
      const view = this.#lease ?? (await this.#find(this.#call));
      // A key that the caller chose may be in use again by the time of a late retry.
      const until = this.#hasGivenKey ? now() + this.cluster.settings.retryTimeoutMs : Infinity;
      await this.releases.send(this.#unused(view), until, true);
    } catch (error) {
      if (error instanceof Unavailable) this.#defer();
      else if (error instanceof AuthError) this.releases.deferred.warn([this], error.message);
      // After any other error there is nothing to release.
      else if (!(error instanceof RateQueueError)) throw error;
    }
  }

  /** Makes one attempt, because retries would split the batch. */
  async #releaseDeferred(): Promise<Outcome> {
    const { batch, subject } = this.#call;
    const call = { ...this.#call, batch: batch && { ...batch, group: `deferred ${subject}` } };
    try {
      const view = await this.#find(call, { budgetMs: ATTEMPT_MS.max, share: 1 });
      await this.releases.sendInBackground(this.#unused(view), Infinity, true);
    } catch (error) {
      if (error instanceof Unavailable) return "failed";
      if (error instanceof AuthError) return "denied";
    }
    return "done";
  }

  #unused(view: LeaseView): Release {
    // Another acquire with the caller's key may be using the lease.
    const report = this.#hasGivenKey
      ? { used: zero(this.load) }
      : { unused: true, extended: this.#mayBeExtended };
    return new Release(this.cluster, view, report);
  }
}

/** Returns a usage of zero in the shape of the load. */
export function zero(load: Load): Load {
  return typeof load === "number" ? 0 : Object.fromEntries(Object.keys(load).map((name) => [name, 0]));
}
