/**
 * The releases that no node has completed yet.
 *
 * During an outage, each Raft group is probed with one release, and the others follow once that has
 * arrived. The process may exit between attempts.
 */

import { type Cluster, leaseSubject } from "./cluster.js";
import { hasBill, type Release } from "./release.js";
import { now, sleep } from "./time.js";
import { IS_WORKERD, OUTLIVE_MS } from "./workerd.js";

/** Queued releases of a client. Those without a bill may fill half of the queue. */
export const RETRIES_MAX = 20_000;
const CONCURRENT_MAX = 256;
const ROUND_MS = 6000;
/** The rounds of several queues end together once per cycle. Otherwise a socket would always prevent the exit. */
export const CYCLE_MS = 7000;
const ROUND_MS_MIN = 1000;
const PAUSE_MS = 100;
const LAST_TRY_MS = 1000;

/** The queues of all clients that are not empty. */
export const retrying = new Set<Retries>();
/** Those, and the queues of deferred cleanups that are not empty. */
export const repeating = new Set<object>();

export class Retries {
  readonly #queue = new Map<Release, { until: number; hadLastTry: boolean }>();

  constructor(private readonly cluster: Cluster) {}

  get queued(): Iterable<Release> {
    return this.#queue.keys();
  }

  add(release: Release, until: number): void {
    if (now() >= until) release.giveUp();
    else if (IS_WORKERD) {
      const sent = release.send(Math.min(until - now(), OUTLIVE_MS), true);
      this.cluster.background(sent.then(() => release.giveUp()));
    } else if (this.#queue.size >= (hasBill(release.view) ? RETRIES_MAX : RETRIES_MAX / 2)) {
      release.giveUp("too many releases are waiting for a node");
    } else {
      this.#queue.set(release, { until, hadLastTry: false });
      if (!retrying.has(this)) this.cluster.background(this.#run());
    }
  }

  /** Sends the bills now, because the client is about to end and a node may be back. */
  tryLast(): void {
    for (const [release, entry] of this.#queue) {
      if (!entry.hadLastTry && hasBill(release.view)) void release.send(LAST_TRY_MS, true);
      entry.hadLastTry = true;
    }
  }

  giveUp(cause: string): void {
    for (const release of this.#queue.keys()) if (hasBill(release.view)) release.giveUp(cause);
  }

  async #run(): Promise<void> {
    retrying.add(this);
    repeating.add(this);
    try {
      for (let groups = this.#due(); groups.length > 0; groups = this.#due()) {
        const drained = await Promise.all(groups.map((group) => this.#drain(group)));
        if (drained.includes(false)) await sleep(pauseMs(), undefined, true);
      }
    } finally {
      retrying.delete(this);
      repeating.delete(this);
    }
  }

  /** Removes the releases that are done or overdue, and returns the others by group. */
  #due(): Release[][] {
    const groups = new Map<string, Release[]>();
    for (const [release, { until }] of this.#queue) {
      if (now() >= until) release.giveUp();
      const subject = leaseSubject(release.view.id);
      if (release.isDone) this.#queue.delete(release);
      else if (!groups.get(subject)?.push(release)) groups.set(subject, [release]);
    }
    return [...groups.values()];
  }

  /** Returns false at the first failure. */
  async #drain(group: Release[]): Promise<boolean> {
    for (let count = 1; group.length > 0; count = CONCURRENT_MAX) {
      const results = await Promise.all(group.splice(0, count).map((release) => this.#send(release)));
      if (results.includes(false)) return false;
    }
    return true;
  }

  async #send(release: Release): Promise<boolean> {
    const entry = this.#queue.get(release);
    if (!entry) return true;
    // It moves to the end, so that a release that always fails does not block its group.
    this.#queue.delete(release);
    this.#queue.set(release, entry);
    return release.send(Math.min(Math.max(roundLeftMs(), ROUND_MS_MIN), entry.until - now()), true);
  }
}

function roundLeftMs(): number {
  return repeating.size > 1 ? ROUND_MS - (now() % CYCLE_MS) : ROUND_MS;
}

function pauseMs(): number {
  const leftMs = roundLeftMs();
  return PAUSE_MS + (leftMs < ROUND_MS_MIN ? leftMs + CYCLE_MS - ROUND_MS : 0);
}
