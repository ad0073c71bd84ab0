/**
 * Cleanups by key that wait for an overloaded or unavailable node.
 *
 * Such a cleanup repeats an acquire, and releases its lease. It costs the node as much as a call, and
 * a surge leaves thousands of them. None may be skipped, because a grant whose response was lost keeps
 * its slot and is billed. So one task sends them in small batches, and leaves most of an overloaded
 * node's time to other requests.
 *
 * The oldest go first, because the server evicts a key 60 s after its lease has ended. A later cleanup
 * is harmless: it creates a lease and releases it as unused.
 */

import type { Cluster } from "./cluster.js";
import { now, sleep } from "./time.js";
import { IS_WORKERD } from "./workerd.js";

const DEFERRED_MAX = 100_000;
const BATCH_MAX = { paced: 32, hurried: 256 };
/** The pause after a batch to an overloaded node, as a multiple of the time that the batch took. */
const PAUSE_FACTOR = 3;
const PAUSE_MS_MAX = 1000;
const RETRY_MS = 600_000;

export interface Cleanup {
  /** The resource or the pool, for messages. */
  name: string;
  subject: string;
  /** Resolves to false if no node responded. Cleanups that start together share their requests. */
  send(): Promise<boolean>;
}

type Entry = Cleanup & { until: number };

/** The queues of all clients that are not empty. */
const running = new Set<DeferredCleanups>();

function giveUpAll(): void {
  for (const each of running) each.giveUp("the process is exiting");
}

export class DeferredCleanups {
  /** Cleanups stay here while they are in flight. */
  readonly #queue = new Set<Entry>();
  /** Lifts the pacing, because the client is closing. */
  isHurried = false;

  constructor(private readonly cluster: Cluster) {}

  /** Queues a cleanup. Returns false if the queue is full, or if no task can outlive its request. */
  add(cleanup: Cleanup): boolean {
    if (IS_WORKERD || this.#queue.size >= DEFERRED_MAX) return false;
    this.#queue.add({ ...cleanup, until: now() + RETRY_MS });
    if (!running.has(this)) this.cluster.background(this.#run());
    return true;
  }

  giveUp(cause: string, entries = [...this.#queue]): void {
    const [first] = entries;
    if (!first) return;
    for (const entry of entries) this.#queue.delete(entry);
    const lost = `${entries.length} failed acquires, such as one of ${first.name}, were not cleaned up`;
    this.cluster.warn(`${lost}; any lease of theirs will expire: ${cause}`);
  }

  async #run(): Promise<void> {
    if (running.size === 0) process.on("exit", giveUpAll);
    running.add(this);
    try {
      while (this.#queue.size > 0) await this.#sendBatch();
    } finally {
      running.delete(this);
      if (running.size === 0) process.off("exit", giveUpAll);
    }
  }

  /** Sends the oldest cleanups, and pauses. The process may exit only after a batch has failed. */
  async #sendBatch(): Promise<void> {
    const { nodes, closed } = this.cluster;
    const [began, batch] = [now(), [] as Entry[]];
    const count = this.isHurried ? BATCH_MAX.hurried : BATCH_MAX.paced;
    for (const entry of this.#queue) if (batch.push(entry) === count) break;
    const results = await Promise.all(batch.map((entry) => entry.send()));
    closed.throwIfAborted();

    const failed = batch.filter((_, index) => !results[index]);
    for (const entry of batch) this.#queue.delete(entry);
    // They move to the end, so that those of a lost region block no others.
    for (const entry of failed) this.#queue.add(entry);
    const overdue = failed.filter(({ until }) => now() >= until);
    this.giveUp(`no node has responded for ${RETRY_MS / 1000} s`, overdue);

    const isOverloaded = batch.some(({ subject }) => nodes.overload.applies(nodes.first(subject)));
    if (failed.length > 0) await sleep(PAUSE_MS_MAX, closed, true);
    else if (this.#queue.size > 0 && isOverloaded && !this.isHurried) {
      await sleep(Math.min(PAUSE_FACTOR * (now() - began), PAUSE_MS_MAX), closed);
    }
  }
}
