/**
 * An acquire from a pool whose members have several placements. `docs/clients/protocol.md` states the rule.
 *
 * Each part of the pool (see `placements.ts`) gets an ordinary acquire under a new key. Only one is open
 * at a time, and one that fails is abandoned like any other, so exactly one resource is charged.
 */

import { ATTEMPT_MS, type Cluster } from "./cluster.js";
import {
  AuthError,
  Blocked,
  LeaseLost,
  NotFound,
  RateQueueError,
  Rejected,
  Unavailable,
  WaitTimeout,
} from "./errors.js";
import { choose, isBetter, type Part, PROBE_MS, type Queue, UNKNOWN } from "./placements.js";
import { now, type Signal } from "./time.js";
import type { LeaseView } from "./types.js";
import { waitLeftMs } from "./waits.js";
import { outliveRequest } from "./workerd.js";

/** Time of failed attempts after which a placement is down. */
const STALL_MS = 3000;
/** Time that a call gives a placement which was already down, when no other is left. */
const LAST_TRY_MS_MIN = 1000;
const REJECTION_FRESH_MS = 1000;
const MOVE_AFTER_MS = 3000;
const MOVES_MAX = 5;
/** The code of a call that ends because only members that the call has left out are reachable. */
export const PLACEMENT_DOWN = "placement-down";
const LIMIT_CODES = ["limit-exceeded", "paused"];

/** Runs after each response that has a queue position. Its error ends the acquire. */
export type OnQueued = (view: LeaseView) => void;

export interface SplitCall<G> {
  resources: readonly string[];
  /** The resources, and any members that a pool of deployments has left out. */
  wholePool: readonly string[];
  /** The priority and the lane. */
  queue: string;
  began: number;
  timeoutMs: number;
  signal: Signal;
  /** Acquires from a part with a retry budget, and abandons that acquire if it fails. */
  acquire(resources: string[], waitMs: number, budgetMs: number, onQueued: OnQueued): Promise<G>;
}

class Move extends Error {
  constructor(readonly target: Part) {
    super("The waiter moves to another placement");
  }
}

export class SplitAcquisition<G extends { view: LeaseView }> {
  #parts: Part[] = [];
  /** The parts that neither grant nor queue this call. Each is asked once, which also bounds the new splits. */
  readonly #refusals = new Map<string, RateQueueError>();
  /** The parts that were unavailable since the call last had a queue position. */
  readonly #failures = new Map<string, Unavailable>();
  /** The time that those have cost. */
  #stalledMs = 0;
  #hadEffect = false;
  #isLastRound = false;
  #moves = 0;

  constructor(
    private readonly cluster: Cluster,
    private readonly call: SplitCall<G>,
  ) {}

  /** Throws `Unavailable` only if no placement works. `budgetMs` is the retry timeout. */
  async run(budgetMs: number): Promise<G> {
    for (;;) {
      this.#parts = this.cluster.placements.split(this.call.resources);
      this.#probe();
      const usable = this.#usable();
      const [parts, ms] =
        usable.length > 0 ? [usable, Math.min(budgetMs, STALL_MS)] : this.#lastRound(budgetMs);
      const grant = await this.#round(parts, ms);
      if (grant) return grant;
    }
  }

  #usable(): Part[] {
    return this.#parts.filter(
      ({ key, placement }) =>
        !this.#refusals.has(key) && !this.#failures.has(key) && this.cluster.placements.isUp(placement),
    );
  }

  /** Returns the parts to try although they are down, and the time for each. Throws if the call is over. */
  #lastRound(budgetMs: number): [Part[], number] {
    const { placements } = this.cluster;
    const { resources, wholePool } = this.call;
    const keys = this.#parts.map(({ key }) => key);
    const refusals = [...this.#refusals].flatMap(([key, error]) => (keys.includes(key) ? [error] : []));
    if (refusals.length > 0) throw refusals.reduce((a, b) => (retryAfterMs(b) < retryAfterMs(a) ? b : a));
    const own = this.#parts.map(({ placement }) => placement);
    if (
      placements.of(wholePool).some((placement) => !own.includes(placement) && placements.isUp(placement))
    ) {
      const message = `${resources.join(", ")}: the placement ${own.join(", ")} is unavailable.`;
      const details = { code: PLACEMENT_DOWN, retryAfterMs: PROBE_MS };
      throw new (this.call.timeoutMs === 0 ? Rejected : WaitTimeout)(message, details);
    }

    let parts = this.#parts;
    const ms = (budgetMs - this.#stalledMs) / parts.length;
    if (ms <= ATTEMPT_MS.fair) parts = parts.filter(({ key }) => !this.#failures.has(key));
    const [error] = this.#failures.values();
    if (error && (this.#isLastRound || parts.length === 0)) {
      const { message, requestId, noEffect } = error;
      throw this.#hadEffect && noEffect ? new Unavailable(message, { requestId }) : error;
    }
    this.#isLastRound = true;
    return [parts, Math.max(ms, Math.min(budgetMs, LAST_TRY_MS_MIN))];
  }

  /** Tries the parts in order, and then waits in one. Returns undefined after a mismatch, or if that one refuses or fails. */
  async #round(parts: Part[], budgetMs: number): Promise<G | undefined> {
    const mayWait = this.call.timeoutMs > 0;
    const full: Part[] = [];
    for (const part of parts) {
      const queue = this.#queue(part);
      // The server grants nothing ahead of this client's own waiters.
      const isFull = queue.waiters > 0 && now() < queue.rejectedAt + REJECTION_FRESH_MS;
      if (mayWait && (isFull || parts.length === 1)) {
        full.push(part);
        continue;
      }
      // The next calls need not wait for this one's rejection.
      if (queue.waiters > 0) queue.rejectedAt = now();
      try {
        const grant = await this.#send(part, 0, budgetMs);
        if (this.#refusals.get(part.key)?.code === "placement-mismatch") return undefined;
        if (!grant) continue;
        queue.freeAt = now();
        return grant;
      } catch (error) {
        if (!(error instanceof Rejected) || this.call.signal.aborted) throw error;
        if (mayWait) full.push(part);
        else this.#refusals.set(part.key, error);
        if (LIMIT_CODES.includes(error.code ?? ""))
          queue.recordRejection(error.code, error.retryAfterMs ?? 0, now());
        // An overloaded node would have to relay the tries of the other parts.
        else if (mayWait) break;
        else throw error;
      }
    }
    return full.length > 0 ? this.#wait(this.#choose(full), budgetMs) : undefined;
  }

  async #wait(part: Part, budgetMs: number): Promise<G | undefined> {
    const { began, timeoutMs } = this.call;
    const [queue, since] = [this.#queue(part), now()];
    queue.waiters++;
    try {
      const leftMs = waitLeftMs(timeoutMs, since - began);
      const grant = await this.#send(part, leftMs, budgetMs).finally(() => queue.waiters--);
      if (grant) {
        queue.recordGrant(now());
        grant.view.waited_ms = (grant.view.waited_ms ?? 0) + Math.floor(since - began);
      }
      return grant;
    } catch (error) {
      if (!(error instanceof Move)) throw error;
      this.#moves++;
      return this.#wait(error.target, budgetMs);
    }
  }

  /** Acquires from one part. Returns undefined after recording a failure or a refusal. A try may throw `Rejected`. */
  async #send(part: Part, waitMs: number, budgetMs: number): Promise<G | undefined> {
    const { placements } = this.cluster;
    const since = now();
    try {
      const onQueued = (view: LeaseView) => this.#onQueued(part, since, view);
      const grant = await this.call.acquire(part.resources, waitMs, budgetMs, onQueued);
      this.#recordLease(part, grant.view);
      return grant;
    } catch (error) {
      if (this.call.signal.aborted || !(error instanceof RateQueueError)) throw error;
      if ([AuthError, LeaseLost, WaitTimeout].some((type) => error instanceof type)) throw error;
      if (error instanceof Unavailable) {
        this.#failures.set(part.key, error);
        this.#stalledMs += budgetMs;
        this.#hadEffect ||= !error.noEffect;
        if (placements.markDown(part.placement))
          this.cluster.warn(
            `pools skip the placement ${part.placement} until it responds again: ${error.message}`,
          );
        return undefined;
      }
      // After a member was recreated elsewhere, the next round has other parts.
      if (placements.learn(error)) this.#isLastRound = false;
      else placements.markUp(part.placement);
      // An unknown member fails the call, as in any pool. A known one may be missing while its region is restored.
      const isMissing = error instanceof NotFound && part.placement === UNKNOWN;
      if (!error.budget && (isMissing || (error instanceof Rejected && !waitMs))) throw error;
      this.#refusals.set(part.key, error);
      return undefined;
    }
  }

  #onQueued(part: Part, since: number, view: LeaseView): void {
    this.#recordLease(part, view);
    this.#failures.clear();
    [this.#stalledMs, this.#hadEffect, this.#isLastRound] = [0, true, false];
    this.#probe();
    const { position = 0, retry_after_ms: waitMs = 0, deferred } = view;
    const [own, at] = [this.#queue(part), now()];
    own.recordWaiter(waitMs, at);
    const isDue = since + MOVE_AFTER_MS <= at && at < this.call.began + this.call.timeoutMs;
    if (deferred || this.#moves === MOVES_MAX || !isDue) return;
    const better = this.#usable().filter(
      (each) => each.key !== part.key && isBetter(this.#queue(each), own, position, waitMs, at),
    );
    if (better.length > 0) throw new Move(this.#choose(better));
  }

  /** A lease's id names its placement, which corrects the entry of a member that was recreated elsewhere. */
  #recordLease({ resources }: Part, { id }: LeaseView): void {
    const placement = id.slice(0, id.lastIndexOf("."));
    this.cluster.placements.record(resources, placement);
    this.cluster.placements.markUp(placement);
  }

  #queue({ key }: Part): Queue {
    return this.cluster.placements.queue(`${key} ${this.call.queue}`);
  }

  #choose(parts: Part[]): Part {
    const queues = parts.map((part) => this.#queue(part));
    return parts[choose(queues, now())] as Part;
  }

  #probe(): void {
    for (const part of this.#parts) {
      if (this.cluster.placements.claimProbe(part.placement)) outliveRequest(this.#check(part));
    }
  }

  /** Reads a lease that does not exist. That needs the placement's group, has no effect, and works with any API key. */
  async #check({ placement, resources }: Part): Promise<void> {
    const { nodes, probes, placements } = this.cluster;
    const subject = `resource ${resources[0]}`;
    const url = nodes.first(subject);
    const status = await probes.status(url, `/v1/leases/${placement}.${"0".repeat(20)}`, PROBE_MS);
    if (status !== undefined && status < 500 && status !== 429) placements.markUp(placement);
    else nodes.skip(subject, url, new Set());
  }
}

function retryAfterMs(error: RateQueueError): number {
  return (error instanceof Blocked ? error.retryAfterMs : undefined) ?? Infinity;
}
