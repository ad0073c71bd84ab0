/**
 * The state of a held lease: heartbeats, loss detection and its end.
 *
 * Every lease ends in `Holder.end`: at the end of its scope or its response, when it is garbage
 * collected, when the client closes, and when the event loop runs empty.
 */

import process from "node:process";
import { type Grant, validUntil } from "./acquire.js";
import { type Cluster, leaseCall } from "./cluster.js";
import { LeaseLost } from "./errors.js";
import { nameOf, type Owner, Release, type Spend } from "./release.js";
import type { Releases } from "./releases.js";
import type { Report } from "./reports.js";
import { reportedAtExit, retrying } from "./retries.js";
import { after, Cancellation, now, type Signal } from "./time.js";
import { IS_WORKERD } from "./workerd.js";

/** A lease is extended after this fraction of its remaining time. */
const HEARTBEAT_AFTER = 1 / 3;
const HEARTBEAT_MS_MIN = 10;
/** Most leases end soon, so those that are valid for long get timers only at the next sweep. */
const SWEEP = { ms: 250, validMsMin: 5000 };

/** Unreleased leases of all clients. They are released when the event loop runs empty. */
export const holders = new Set<Holder>();
let hasExitHooks = false;

export function installExitHooks(): void {
  if (hasExitHooks) return;
  hasExitHooks = true;
  process.on("beforeExit", () => {
    for (const retries of retrying) retries.tryLast();
    for (const holder of holders) void holder.end();
  });
  process.on("exit", () => {
    for (const each of [...reportedAtExit, ...retrying]) each.giveUp("the process is exiting");
  });
}

/** The work under a lease, if the client measures it. */
export interface Work extends Pick<Owner, "onRejection" | "onReleased"> {
  /** Returns the report for what has been read so far. */
  finalReport(): Report;
}

/** After its first sweep it has no reference to the public `Lease`, so a dropped one can be garbage collected. */
export class Holder implements Owner {
  /** The leases that wait for the next sweep. */
  static readonly #unscheduled = new Set<Holder>();
  static #sweepAt = -Infinity;

  readonly cluster: Cluster;
  #loss: LeaseLost | undefined;
  #controller: AbortController | undefined;
  readonly #heldAt = now();
  validUntil: number;
  /** The application's report, which is sent unless `work` is set. */
  readonly reported: Report = {};
  work: Work | undefined;
  releasing: Promise<void> | undefined;
  #release: Release | undefined;
  /** Extensions run one at a time, so that the last response has the deadline that counts. */
  #extensions: Promise<unknown> = Promise.resolve();
  /** Cancels the extension in flight when the lease ends. */
  #extension: Cancellation | undefined;
  #timers: (() => void)[] = [];
  #onSweep: (() => void) | undefined;

  constructor(
    readonly releases: Releases,
    readonly grant: Grant,
    private ttlMs: number | undefined,
  ) {
    this.cluster = releases.cluster;
    this.validUntil = grant.validUntil;
    holders.add(this);
    if (IS_WORKERD || this.validUntil - this.#heldAt < SWEEP.validMsMin) this.#schedule();
    else {
      if (this.#heldAt >= Holder.#sweepAt) Holder.#planSweep();
      Holder.#unscheduled.add(this);
    }
  }

  static #planSweep(): void {
    const sweep = () => {
      Holder.#sweepAt = -Infinity;
      for (const holder of Holder.#unscheduled) holder.#schedule(holder.#heldAt);
    };
    Holder.#sweepAt = now() + SWEEP.ms;
    after(SWEEP.ms, sweep, true);
  }

  /** Calls `callback` by the next sweep, unless the lease has been released by then. */
  unlessShortLived(callback: () => void): void {
    if (Holder.#unscheduled.has(this)) this.#onSweep = callback;
    else callback();
  }

  get name(): string {
    return nameOf(this.grant.view);
  }

  get isLost(): boolean {
    return this.#loss !== undefined;
  }

  /** True once the release has been answered or given up. */
  get isDone(): boolean {
    return this.#release?.isDone ?? this.releasing !== undefined;
  }

  /** Created on demand, because that is slow. */
  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#loss) this.#controller.abort(this.#loss);
    return this.#controller.signal;
  }

  get #hasEnded(): boolean {
    return this.releasing !== undefined || this.isLost;
  }

  /** Marks the lease as lost if its time is up. Timers run late while the event loop is blocked. */
  expireIfDue(): void {
    if (!this.releasing && now() >= this.validUntil) {
      this.lose(new LeaseLost(`The ${this.name} expired before it could be extended.`, { state: "expired" }));
    }
  }

  check(): void {
    if (this.releasing) throw new LeaseLost(`The ${this.name} was released.`, { state: "released" });
    this.expireIfDue();
    if (this.#loss) throw this.#loss;
  }

  extend(ttlMs?: number): Promise<void> {
    const extension = this.#extensions.then(() => this.#extend(ttlMs));
    this.#extensions = extension.catch(() => {});
    return extension;
  }

  async #extend(ttlMs: number | undefined): Promise<void> {
    this.check();
    if (this.grant.releaseLocal) return;
    if (ttlMs !== undefined) {
      this.ttlMs = ttlMs;
      // A shorter time to live may take effect even if no response arrives.
      this.validUntil = Math.min(this.validUntil, now() + ttlMs);
    }
    this.#extension = new Cancellation();
    try {
      const until = validUntil(await this.#send({ ttl_ms: this.ttlMs }, this.#extension));
      // A lease that was lost in the meantime stays lost.
      this.check();
      this.validUntil = until;
    } finally {
      this.#extension = undefined;
      this.#schedule();
    }
  }

  /** Sends usage and feedback now. An extend that has only these fields keeps its deadline. */
  async report(fields: Report): Promise<void> {
    if (fields.used === undefined && !fields.outcome && !fields.observed) return;
    this.check();
    if (!this.grant.releaseLocal) await this.#send(fields);
  }

  async #send(fields: Report, signal?: Signal) {
    // Each attempt gets a third of the time, so that two of three nodes may hang.
    const budgetMs = Math.min(this.validUntil - now(), this.cluster.settings.retryTimeoutMs);
    const options = { budgetMs, share: 1 / 3, signal };
    this.grant.mayBeExtended = true;
    try {
      const reply = await this.cluster.call(leaseCall(this.grant.view.id, "extend", fields), options);
      validUntil(reply);
      return reply;
    } catch (error) {
      if (error instanceof LeaseLost && !this.releasing) this.lose(error);
      throw error;
    }
  }

  #schedule(since = now()): void {
    this.#stopTimers();
    if (this.#hasEnded || this.grant.releaseLocal) return;
    const watch = () => {
      this.expireIfDue();
      // Timers can fire early.
      if (!this.#hasEnded) this.#timers.push(after(this.validUntil - now(), watch, true));
    };
    // Most leases end before their first heartbeat, so the expiry gets its timer only then.
    const heartbeat = () => {
      watch();
      // A failed heartbeat schedules the next one, until the lease expires.
      this.extend().catch(() => {});
    };
    const left = this.validUntil - now();
    const delayMs = Math.max(left - (this.validUntil - since) * (1 - HEARTBEAT_AFTER), HEARTBEAT_MS_MIN);
    this.#timers = [delayMs < left ? after(delayMs, heartbeat, true) : after(left, watch, true)];
  }

  #stopTimers(): void {
    Holder.#unscheduled.delete(this);
    this.#onSweep?.();
    this.#onSweep = undefined;
    for (const cancel of this.#timers.splice(0)) cancel();
  }

  lose(error: LeaseLost): void {
    if (this.#loss) return;
    this.#stopTimers();
    this.#extension?.abort(error);
    this.cluster.warn(`lost the ${this.name}: ${error.message}`);
    this.#signalLoss(error);
  }

  #signalLoss(error: LeaseLost): void {
    this.#loss ??= error;
    this.#controller?.abort(error);
  }

  /** Releases a lease whose work may still be running, and signals that to the work. */
  revoke(): void {
    this.#signalLoss(new LeaseLost(`The ${this.name} was released by close().`, { state: "released" }));
    void this.end();
  }

  onRejection(): void {
    this.work?.onRejection();
  }

  onReleased(spend: Spend | undefined): void {
    this.work?.onReleased(spend);
  }

  /**
   * Ends the lease once, with all that is known about its usage. Never rejects: the work is done, and
   * an unreleased lease expires. With `mayDefer`, a background release returns no promise.
   */
  end(mayDefer = false): Promise<void> | undefined {
    if (this.releasing) return this.releasing;
    const { releases, validUntil } = this;
    const { view, releaseLocal } = this.grant;
    holders.delete(this);
    this.#onSweep = undefined;
    this.#stopTimers();
    this.#extension?.abort(new LeaseLost(`The ${this.name} was released.`, { state: "released" }));

    const report = this.work?.finalReport() ?? this.reported;
    if (releaseLocal) {
      releaseLocal((report.counted_window_ms === undefined && report.counted) || report.used);
      this.releasing = Promise.resolve();
      this.onReleased(undefined);
      return undefined;
    }
    const release = new Release(this.cluster, view, report, this);
    this.#release = release;
    const isDeferred =
      mayDefer && (report.outcome ?? "ok") === "ok" && !this.isLost && releases.accepts(view);
    this.releasing = isDeferred
      ? releases.sendInBackground(release, validUntil)
      : releases.send(release, validUntil);
    this.cluster.background(this.releasing);
    return isDeferred ? undefined : this.releasing;
  }
}
