/**
 * Delivers a client's releases: alone, in a batch, or from the queue of retries.
 *
 * A release is always committed, so waiting for it would cost the time that a fast grant saves. Fast
 * leases are therefore released in the background. Each Raft group has at most one such batch in
 * flight, and releases that arrive meanwhile form the next. Batches are 20 ms apart, unless a release
 * may free a slot.
 *
 * With `backgroundRelease`, callers wait for no successful release. That of a committed lease leaves at
 * once, because behind a batch in flight its slot would stay idle for up to a round trip.
 */

import { encode, takeChunk } from "./batch.js";
import { Cleanups } from "./cleanups.js";
import { type Cluster, leaseSubject, RELEASE_BATCH } from "./cluster.js";
import type { Release } from "./release.js";
import type { ResourceCache } from "./resource-cache.js";
import { Retries, reportedAtExit } from "./retries.js";
import { after, now, sleep } from "./time.js";
import type { LeaseView } from "./types.js";
import { isObject } from "./validate.js";
import { IS_WORKERD } from "./workerd.js";

/** Unfinished background releases of a client. Beyond this, callers wait for their own releases. */
export const PENDING_MAX = 512;
/** Callers also wait while the group's batch has been in flight for longer than this. */
const LAG_MS_MAX = 1000;
const INTERVAL_MS = 20;
/** Time that a release blocks its caller. After that it continues in the background. */
export const BUDGET_MS = 3000;
/** Time for which a bill is retried. The server accepts it for that long after an expiry. */
const BILL_MS = 600_000;
const FLUSH_POLL_MS = 5;

interface Pending {
  item: object;
  bytes: number;
  done: (result: unknown) => void;
}

interface Sender {
  queue: Set<Pending>;
  sentAt: number;
  /** The resource of the latest release. */
  resource: string;
  /** True if the next batch must not wait for the interval. */
  isUrgent: boolean;
  /** Ends that wait. */
  wake?: () => void;
}

export class Releases {
  readonly retries: Retries;
  readonly cleanups: Cleanups;
  /** The leases whose release is about to start, and the releases during their first attempts. */
  readonly unfinished = new Set<{ readonly isDone: boolean }>();
  readonly #senders = new Map<string, Sender>();
  #pending = 0;

  constructor(
    readonly cluster: Cluster,
    private readonly cache: ResourceCache,
  ) {
    this.retries = new Retries(cluster);
    this.cleanups = new Cleanups(cluster);
  }

  /** Sends a release. If no node completes it soon, resolves and leaves it to the retries. */
  async send(release: Release, validUntil: number, detached = false): Promise<void> {
    const began = now();
    const usefulMs = Math.min(this.cluster.settings.retryTimeoutMs, Math.max(validUntil - began, 0) + 1000);
    if (release.hasBill) reportedAtExit.add(release);
    const budgetMs = detached ? usefulMs : Math.min(usefulMs, BUDGET_MS);
    this.unfinished.add(release);
    const isDone = await release.send(budgetMs, detached);
    this.unfinished.delete(release);
    reportedAtExit.delete(release);
    if (isDone) return;
    // A waiter may have been granted, and charged, since its last poll.
    const mayHaveBill = release.hasBill || release.view.state !== "held";
    const leftMs = Math.min(validUntil - began, BILL_MS);
    if (mayHaveBill) this.retries.add(release, began + BILL_MS);
    else if (Math.max(usefulMs, leftMs) > budgetMs)
      this.retries.add(release, began + Math.max(usefulMs, leftMs));
    else release.giveUp();
  }

  /** Returns true if the release of this lease may be left to the background, and not too many are unfinished. */
  accepts({ id, fast }: LeaseView): boolean {
    if (IS_WORKERD || !(fast || this.cluster.settings.backgroundRelease)) return false;
    const sender = this.#senders.get(leaseSubject(id));
    return this.#pending < PENDING_MAX && (!sender || now() - sender.sentAt <= LAG_MS_MAX);
  }

  /** Sends a release that no caller waits for. Unless its batch simply succeeds, it is repeated alone. */
  async sendInBackground(release: Release, validUntil: number, mayWait = release.view.fast): Promise<void> {
    const { view, body } = release;
    const { id, resource } = view;
    this.#pending++;
    this.unfinished.add(release);
    try {
      // Observed limits would get stale in the queue.
      const result = mayWait && !body.observed ? await this.#enqueue(view, { id, ...body }) : undefined;
      this.cluster.logWarnings(result);
      if (isObject(result) && result.status === 200) release.confirm(result);
      else await this.send(release, validUntil);
    } finally {
      this.#pending--;
      this.unfinished.delete(release);
    }
    if (release.isDone) return;
    // No caller has noticed the delay.
    const delayed = `releases of ${resource} are delayed, and are lost if the process exits`;
    this.cluster.warnOnce(`${delayed}: ${release.cause}`, delayed);
  }

  /** Waits for the releases that are pending now. Later ones are left out, so that it ends in a busy process too. */
  async flush(timeoutMs: number): Promise<boolean> {
    const until = now() + timeoutMs;
    // In this order, because a cleanup may leave a release.
    const stages = [
      () => [...this.cleanups.pending.keys()],
      () => [...this.unfinished, ...this.retries.queued],
    ];
    for (const stage of stages) {
      for (const each of stage()) {
        // The timer also keeps the process alive for the retries.
        while (!each.isDone && now() < until) await sleep(FLUSH_POLL_MS);
        if (each.isDone) continue;
        this.cluster.warn(`flush: releases are still pending after ${timeoutMs} ms.`);
        return false;
      }
    }
    return true;
  }

  #enqueue(view: LeaseView, item: object): Promise<unknown> {
    const { id, resource } = view;
    const subject = leaseSubject(id);
    const running = this.#senders.get(subject);
    const sender: Sender = running ?? { queue: new Set(), sentAt: now(), resource, isUrgent: false };
    const result = new Promise((done) => sender.queue.add({ item, bytes: encode(item).bytes, done }));
    if (!running) {
      this.#senders.set(subject, sender);
      this.cluster.background(this.#drain(subject, sender));
    } else if (this.#pending >= PENDING_MAX / 4 || this.#mayHaveSlot(view)) {
      sender.isUrgent = true;
      sender.wake?.();
      // Only a resource with frequent releases is worth a read.
      if (sender.resource === resource) void this.cache.refresh(resource);
    }
    sender.resource = resource;
    return result;
  }

  #mayHaveSlot({ resource, charged = {} }: LeaseView): boolean {
    const limits = this.cache.known(resource)?.limits;
    return !limits || Object.keys(charged).some((name) => limits[name]?.kind !== "rate");
  }

  async #drain(subject: string, sender: Sender): Promise<void> {
    while (sender.queue.size > 0) {
      const batch = takeChunk(sender.queue);
      sender.sentAt = now();
      sender.isUrgent = sender.queue.size > 0;
      const items = batch.map(({ item }) => item);
      const results = await this.#sendBatch(subject, items).catch(() => []);
      for (const [index, { done }] of batch.entries()) done(results[index]);
      if (!sender.isUrgent) await interval(sender);
    }
    this.#senders.delete(subject);
  }

  /** Returns the result of each item, or none. */
  async #sendBatch(subject: string, items: object[]): Promise<unknown[]> {
    const call = { method: "POST", path: RELEASE_BATCH, subject, body: { items }, pool: "urgent" } as const;
    const budgetMs = Math.min(BUDGET_MS, this.cluster.settings.retryTimeoutMs);
    const { body } = await this.cluster.call(call, { budgetMs, until: now() + budgetMs });
    return isObject(body) && Array.isArray(body.items) && body.items.length === items.length
      ? body.items
      : [];
  }
}

/** Waits until the next batch is due. The timer keeps the process alive for that batch. */
function interval(sender: Sender): Promise<void> {
  return new Promise((resolve) => {
    const cancel = after(sender.sentAt + INTERVAL_MS - now(), resolve);
    sender.wake = () => {
      cancel();
      resolve();
    };
  });
}
