/**
 * The releases or cleanups that no node has completed yet.
 *
 * During an outage, each subject is probed with one request, and the others follow once that has
 * arrived. The process may exit between attempts.
 */

import type { Cluster } from "./cluster.js";
import { now, sleep } from "./time.js";
import { IS_WORKERD, OUTLIVE_MS } from "./workerd.js";

/** Queued releases of a client. Those without a bill may fill half of the queue. */
export const RETRIES_MAX = 20_000;
const CONCURRENT_MAX = 256;
const ROUND_MS = 6000;
/** The rounds of several queues end together once per cycle. Otherwise a socket would always prevent the exit. */
const CYCLE_MS = 7000;
const ROUND_MS_MIN = 1000;
const PAUSE_MS = 100;
const LAST_TRY_MS = 1000;

/** The queues of all clients that are not empty. */
export const retrying = new Set<Retries>();
/** The work of all clients that is outside these queues, and whose loss must be logged. */
export const reportedAtExit = new Set<Pick<Retryable, "giveUp">>();

export interface Retryable {
  /** The Raft group or the resource, whose requests succeed or fail together. */
  readonly subject: string;
  /** True if the request may change a spend or a budget. */
  readonly hasBill: boolean;
  isDone: boolean;
  /** Sends the request for up to `budgetMs`. Resolves to false if no node completed it. Never rejects. */
  send(budgetMs: number, detached: boolean): Promise<boolean>;
  giveUp(cause?: string): void;
}

export class Retries {
  readonly #queue = new Map<Retryable, { until: number; hadLastTry: boolean }>();

  constructor(
    private readonly cluster: Cluster,
    private readonly capacity = RETRIES_MAX,
  ) {}

  get queued(): Iterable<Retryable> {
    return this.#queue.keys();
  }

  add(request: Retryable, until: number): void {
    if (now() >= until) request.giveUp();
    else if (IS_WORKERD) {
      const sent = request.send(Math.min(until - now(), OUTLIVE_MS), true);
      this.cluster.background(sent.then(() => request.giveUp()));
    } else if (this.#queue.size >= (request.hasBill ? this.capacity : this.capacity / 2)) {
      request.giveUp("too many releases are waiting for a node");
    } else {
      this.#queue.set(request, { until, hadLastTry: false });
      if (!retrying.has(this)) this.cluster.background(this.#run());
    }
  }

  /** Sends the bills now, because the client is about to end and a node may be back. */
  tryLast(): void {
    for (const [request, entry] of this.#queue) {
      if (!entry.hadLastTry && request.hasBill) void request.send(LAST_TRY_MS, true);
      entry.hadLastTry = true;
    }
  }

  giveUp(cause: string): void {
    for (const request of this.#queue.keys()) if (request.hasBill) request.giveUp(cause);
  }

  async #run(): Promise<void> {
    retrying.add(this);
    try {
      for (let groups = this.#due(); groups.length > 0; groups = this.#due()) {
        const drained = await Promise.all(groups.map((group) => this.#drain(group)));
        if (drained.includes(false)) await sleep(pauseMs(), undefined, true);
      }
    } finally {
      retrying.delete(this);
    }
  }

  /** Removes the requests that are done or overdue, and returns the others by group. */
  #due(): Retryable[][] {
    const groups = new Map<string, Retryable[]>();
    for (const [request, { until }] of this.#queue) {
      if (now() >= until) request.giveUp();
      const { subject } = request;
      if (request.isDone) this.#queue.delete(request);
      else if (!groups.get(subject)?.push(request)) groups.set(subject, [request]);
    }
    return [...groups.values()];
  }

  /** Returns false at the first failure. */
  async #drain(group: Retryable[]): Promise<boolean> {
    for (let count = 1; group.length > 0; count = CONCURRENT_MAX) {
      const results = await Promise.all(group.splice(0, count).map((request) => this.#send(request)));
      if (results.includes(false)) return false;
    }
    return true;
  }

  async #send(request: Retryable): Promise<boolean> {
    const entry = this.#queue.get(request);
    if (!entry) return true;
    // It moves to the end, so that a request that always fails does not block its group.
    this.#queue.delete(request);
    this.#queue.set(request, entry);
    return request.send(Math.min(Math.max(roundLeftMs(), ROUND_MS_MIN), entry.until - now()), true);
  }
}

function roundLeftMs(): number {
  return retrying.size > 1 ? ROUND_MS - (now() % CYCLE_MS) : ROUND_MS;
}

function pauseMs(): number {
  const leftMs = roundLeftMs();
  return PAUSE_MS + (leftMs < ROUND_MS_MIN ? leftMs + CYCLE_MS - ROUND_MS : 0);
}
