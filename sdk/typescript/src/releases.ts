/**
 * Background releases of fast leases.
 *
 * A release is always committed, so waiting for it would cost the time that a fast grant saves.
 * Each Raft group has at most one batch in flight, and releases that arrive meanwhile form the next.
 */

import { encode, takeChunk } from "./batch.js";
import { type Cluster, leaseSubject, RELEASE_BATCH } from "./cluster.js";
import { now } from "./time.js";
import type { Load } from "./types.js";
import { isObject } from "./validate.js";

/** Unfinished releases of a client. Beyond this, callers wait for their own releases. */
export const PENDING_MAX = 512;
/** Callers also wait while the group's batch has been in flight for longer than this. */
const LAG_MS_MAX = 1000;
const BUDGET_MS = 3000;

interface Item {
  id: string;
  used: Load | undefined;
  counted?: Load | undefined;
  counted_window_ms?: number | undefined;
}

interface Pending {
  item: Item;
  bytes: number;
  done: (released: boolean) => void;
}

interface Sender {
  queue: Set<Pending>;
  sentAt: number;
}

export class BackgroundReleases {
  readonly #senders = new Map<string, Sender>();
  #pending = 0;

  constructor(private readonly cluster: Cluster) {}

  /** Returns false if too many releases are unfinished to add that of this lease. */
  accepts(id: string): boolean {
    const sender = this.#senders.get(leaseSubject(id));
    return this.#pending < PENDING_MAX && (!sender || now() - sender.sentAt <= LAG_MS_MAX);
  }

  /** Releases a lease in a batch. Unless that simply succeeds, `alone` repeats it and handles the error. */
  async add(item: Item, alone: () => Promise<void>): Promise<void> {
    const subject = leaseSubject(item.id);
    const running = this.#senders.get(subject);
    const sender = running ?? { queue: new Set(), sentAt: now() };
    const released = new Promise<boolean>((done) =>
      sender.queue.add({ item, bytes: encode(item).bytes, done }),
    );
    if (!running) {
      this.#senders.set(subject, sender);
      this.cluster.background(this.#drain(subject, sender));
    }
    this.#pending++;
    try {
      if (!(await released)) await alone();
    } finally {
      this.#pending--;
    }
  }

  async #drain(subject: string, sender: Sender): Promise<void> {
    while (sender.queue.size > 0) {
      const batch = takeChunk(sender.queue);
      sender.sentAt = now();
      const items = batch.map(({ item }) => item);
      const released = await this.#send(subject, items).catch(() => []);
      for (const [index, { done }] of batch.entries()) done(released[index] ?? false);
    }
    this.#senders.delete(subject);
  }

  /** Returns for each item whether it released a held lease. */
  async #send(subject: string, items: Item[]): Promise<boolean[]> {
    const call = { method: "POST", path: RELEASE_BATCH, subject, body: { items }, isUrgent: true };
    const budgetMs = Math.min(BUDGET_MS, this.cluster.settings.patienceMs);
    const { body } = await this.cluster.call(call, { budgetMs, until: now() + budgetMs });
    if (!isObject(body) || !Array.isArray(body.items) || body.items.length !== items.length) return [];
    return body.items.map((result: unknown) => {
      this.cluster.logWarnings(result);
      return isObject(result) && result.status === 200 && result.state === "released";
    });
  }
}
