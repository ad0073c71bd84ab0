/**
 * A client's knowledge of pools whose members have several placements. `split.ts` acquires from them.
 *
 * The members with one placement form a *part* of the pool. `sdk/conformance/pools.json` has the cases.
 */

import { ConfigurationError } from "./errors.js";
import { Recent } from "./recent.js";
import { now } from "./time.js";

const ENTRIES_MAX = 4096;
/** Time between the probes of a placement that is down, and the timeout of each. */
export const PROBE_MS = 2000;
/** The retry time that the server reports for a pause without an end. */
const ENDLESS_PAUSE_MS = 60_000;
const SLOWER = { factor: 2, ms: 5000 };
/** The largest random addition to an expected wait, so that processes which see the same times do not all choose alike. */
const JITTER_MS = 1000;
const IMBALANCE_MAX = 2;
/** The placement of the members that no mismatch has named. */
export const UNKNOWN = "";

export interface Part {
  placement: string;
  resources: string[];
  /** Identifies the part. */
  key: string;
}

/** The client's view of the server's queue for one part, priority and lane. */
export class Queue {
  waiters = 0;
  /** The expected time of a new waiter's grant. */
  freeAt = -Infinity;
  rejectedAt = -Infinity;

  expectedWaitMs(at: number): number {
    return Math.max(0, this.freeAt - at);
  }

  recordRejection(code: string | undefined, retryAfterMs: number, at: number): void {
    const isEndless = code === "paused" && retryAfterMs === ENDLESS_PAUSE_MS;
    this.freeAt = isEndless ? Infinity : at + retryAfterMs;
    this.rejectedAt = at;
  }

  recordWaiter(retryAfterMs: number, at: number): void {
    this.freeAt = Math.max(this.freeAt, at + retryAfterMs);
  }

  recordGrant(at: number): void {
    if (this.freeAt === Infinity || this.waiters === 0) this.freeAt = at;
  }
}

function isMuchSlower(waitMs: number, otherMs: number): boolean {
  return waitMs > SLOWER.factor * otherMs + SLOWER.ms;
}

/** Returns the index of the queue to wait in: of those that are not much slower than the fastest, the least used. */
export function choose(queues: Queue[], at: number): number {
  const fastestMs = Math.min(...queues.map((queue) => queue.expectedWaitMs(at)));
  const ranked = queues
    .map((queue, index) => ({ index, waiters: queue.waiters, ms: queue.expectedWaitMs(at) }))
    .filter(({ ms }) => !isMuchSlower(ms, fastestMs))
    .map((each) => ({ ...each, ms: each.ms + Math.random() * JITTER_MS, lot: Math.random() }))
    .sort((a, b) => a.waiters - b.waiters || a.ms - b.ms || a.lot - b.lot);
  return ranked[0]?.index ?? 0;
}

/** Returns true if a waiter should give up its position for the end of another queue. */
export function isBetter(
  other: Queue,
  own: Queue,
  position: number,
  retryAfterMs: number,
  at: number,
): boolean {
  const waitMs = own.freeAt === Infinity ? Infinity : retryAfterMs;
  const otherMs = other.expectedWaitMs(at);
  // A concurrency limit always reports the same retry time, so only the numbers of waiters show that it is slow.
  const isShorter = Math.min(position, own.waiters) > other.waiters + IMBALANCE_MAX;
  return isMuchSlower(waitMs, otherMs) || (isShorter && otherMs <= waitMs && waitMs < Infinity);
}

/**
 * The placements of pool members, and the state of each placement.
 *
 * No entry expires, because a mismatch costs a round trip to the global leader.
 */
export class Placements {
  readonly #placements = new Recent<string>(ENTRIES_MAX);
  /** The placements that are down. */
  readonly #probeAt = new Recent<number>(ENTRIES_MAX);
  readonly #queues = new Recent<Queue>(ENTRIES_MAX);

  /** Returns the parts of a pool in order. Unknown members come first, so that a misspelled name fails every call. */
  split(resources: readonly string[]): Part[] {
    const members = new Map<string, string[]>(this.#knows(resources) ? [] : [[UNKNOWN, []]]);
    for (const name of resources) {
      const placement = this.#placements.get(name) ?? UNKNOWN;
      members.set(placement, [...(members.get(placement) ?? []), name]);
    }
    return [...members].map(([placement, names]) => ({ placement, resources: names, key: names.join(" ") }));
  }

  /** Returns the members that a call asks for first. */
  firstMembers(resources: readonly string[]): readonly string[] {
    return this.#knows(resources) ? (this.split(resources)[0]?.resources ?? []) : resources;
  }

  /** Returns the known placements of these members. */
  of(resources: readonly string[]): string[] {
    return [...new Set(resources.flatMap((name) => this.#placements.get(name) ?? []))];
  }

  #knows(resources: readonly string[]): boolean {
    return resources.every((name) => this.#placements.has(name));
  }

  /** Returns true if a call starts with the parts. A pool with an unknown member is sent whole. */
  splits(resources: readonly string[], wholePool: readonly string[]): boolean {
    return this.#knows(resources) && this.of(wholePool).length > 1;
  }

  /** Records the placements that a mismatch names. Returns false for any other error. */
  learn(error: unknown): boolean {
    const members = error instanceof ConfigurationError ? Object.entries(error.placements ?? {}) : [];
    for (const [name, placement] of members) this.#placements.set(name, placement);
    return members.length > 0;
  }

  record(resources: readonly string[], placement: string): void {
    for (const name of resources) this.#placements.set(name, placement);
  }

  queue(key: string): Queue {
    const queue = this.#queues.get(key) ?? new Queue();
    this.#queues.set(key, queue);
    return queue;
  }

  isUp(placement: string): boolean {
    return !this.#probeAt.has(placement);
  }

  markUp(placement: string): void {
    this.#probeAt.delete(placement);
  }

  /** Returns true if the placement was up. */
  markDown(placement: string): boolean {
    if (!this.isUp(placement)) return false;
    this.#probeAt.set(placement, now());
    return true;
  }

  /** Returns true if the probe of a placement is due, and then schedules the next one. */
  claimProbe(placement: string): boolean {
    if (now() < (this.#probeAt.get(placement) ?? Infinity)) return false;
    this.#probeAt.set(placement, now() + PROBE_MS);
    return true;
  }
}
