/** The state of a held lease: heartbeats, loss detection and release. */

import process from "node:process";
import { type Grant, validUntil } from "./acquire.js";
import type { Cluster } from "./cluster.js";
import { LeaseLost, messageOf, RateQueueError, Unavailable } from "./errors.js";
import type { BackgroundReleases } from "./releases.js";
import { isUnknownField, NOT_ENABLED } from "./replies.js";
import type { Report, Reports } from "./reports.js";
import { after, Cancellation, now, type Signal } from "./time.js";
import type { Billed, Load } from "./types.js";
import { isObject } from "./validate.js";

/** A lease is extended after this fraction of its remaining time. */
const HEARTBEAT_AFTER = 1 / 3;
const HEARTBEAT_MS_MIN = 10;
/** Time that a release blocks its caller. After that it continues in the background. */
const RELEASE_MS = 3000;

/** Unreleased leases of all clients. They are released when the event loop runs empty. */
export const holders = new Set<Holder>();
let exitHookInstalled = false;

/** It has no reference to the public `Lease`, so that a dropped `Lease` can be garbage collected. */
export class Holder {
  readonly lost = new AbortController();
  validUntil: number;
  used: Load | undefined;
  billed: Billed | undefined;
  /** The provider's own charge, which replaces `used` for the limits of the resource. */
  counted: Load | undefined;
  /** The longest window to which `counted` applies. */
  countedWindowMs: number | undefined;
  /** Feedback fields that are sent with the release. */
  feedback: Report = {};
  reportWasRejected = false;
  releasing: Promise<void> | undefined;
  /** Extensions run one at a time, so that the last response has the deadline that counts. */
  #extensions: Promise<unknown> = Promise.resolve();
  /** Cancels the extension in flight when the lease ends. */
  #extension: Cancellation | undefined;
  #timers: (() => void)[] = [];

  constructor(
    readonly cluster: Cluster,
    readonly reports: Reports,
    private readonly releases: BackgroundReleases,
    readonly grant: Grant,
    private ttlMs: number | undefined,
  ) {
    this.validUntil = grant.validUntil;
    holders.add(this);
    this.#schedule();
    if (!exitHookInstalled) {
      exitHookInstalled = true;
      process.on("beforeExit", () => {
        for (const holder of holders) void holder.release();
      });
    }
  }

  get name(): string {
    return `lease ${this.grant.view.id} of ${this.grant.view.resource}`;
  }

  get #hasEnded(): boolean {
    return this.releasing !== undefined || this.lost.signal.aborted;
  }

  /** Marks the lease as lost if its time is up. Timers run late while the event loop is blocked. */
  expireIfDue(): void {
    if (!this.releasing && now() >= this.validUntil) {
      this.#lose(
        new LeaseLost(`The ${this.name} expired before it could be extended.`, { state: "expired" }),
      );
    }
  }

  check(): void {
    if (this.releasing) throw new LeaseLost(`The ${this.name} was released.`, { state: "released" });
    this.expireIfDue();
    this.lost.signal.throwIfAborted();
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
    this.check();
    if (!this.grant.releaseLocal) await this.#send(fields);
  }

  async #send(fields: Report, signal?: Signal) {
    // Each attempt gets a third of the time, so that two of three nodes may hang.
    const budgetMs = Math.min(this.validUntil - now(), this.cluster.settings.patienceMs);
    const options = { budgetMs, share: 1 / 3, signal };
    try {
      const reply = await this.reports.send(this.grant.view.id, "extend", fields, options);
      validUntil(reply);
      return reply;
    } catch (error) {
      if (error instanceof LeaseLost && !this.releasing) this.#lose(error);
      throw error;
    }
  }

  #schedule(): void {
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
    const delayMs = Math.max(left * HEARTBEAT_AFTER, HEARTBEAT_MS_MIN);
    this.#timers = [delayMs < left ? after(delayMs, heartbeat, true) : after(left, watch, true)];
  }

  #stopTimers(): void {
    for (const cancel of this.#timers.splice(0)) cancel();
  }

  #lose(error: LeaseLost): void {
    if (this.lost.signal.aborted) return;
    this.#stopTimers();
    this.#extension?.abort(error);
    this.cluster.warn(`lost the ${this.name}: ${error.message}`);
    this.lost.abort(error);
  }

  /** Releases a lease whose work may still be running, and signals that to the work. */
  revoke(): void {
    this.lost.abort(new LeaseLost(`The ${this.name} was released by close().`, { state: "released" }));
    void this.release();
  }

  /** Releases the lease once. Never rejects: the work is done, and an unreleased lease expires. */
  release(): Promise<void> {
    return this.#end(() => this.#release(false));
  }

  /** Releases the lease at the end of its scope. The plain release of a fast lease is not awaited. */
  async dispose(): Promise<void> {
    const { id, fast } = this.grant.view;
    const isBatchable = fast === true && Object.keys(this.feedback).length === 0;
    if (!isBatchable || this.releasing || this.lost.signal.aborted || !this.releases.accepts(id)) {
      return this.release();
    }
    const item = { id, used: this.used, counted: this.counted, counted_window_ms: this.countedWindowMs };
    void this.#end(() => this.releases.add(item, () => this.#release(true)));
  }

  #end(send: () => Promise<void>): Promise<void> {
    if (!this.releasing) {
      holders.delete(this);
      this.#stopTimers();
      this.#extension?.abort(new LeaseLost(`The ${this.name} was released.`, { state: "released" }));
      this.grant.releaseLocal?.(this.used);
      this.releasing = this.grant.releaseLocal ? Promise.resolve() : send();
      this.cluster.background(this.releasing);
    }
    return this.releasing;
  }

  async #release(inBackground: boolean): Promise<void> {
    const budgetMs = Math.min(this.cluster.settings.patienceMs, Math.max(this.validUntil - now(), 0) + 1000);
    const failed = (error: unknown) => {
      if (this.lost.signal.aborted) return;
      this.cluster.warn(`cannot release the ${this.name}, so it will expire: ${messageOf(error)}`);
    };
    try {
      await this.#sendRelease(Math.min(budgetMs, RELEASE_MS), false);
    } catch (error) {
      if (error instanceof Unavailable && budgetMs > RELEASE_MS) {
        // The process may exit during these retries, and no caller has noticed the delay.
        const delayed = `releases of ${this.grant.view.resource} are delayed, and are lost if the process exits`;
        if (inBackground) this.cluster.warnOnce(`${delayed}: ${error.message}`, delayed);
        this.cluster.background(this.#sendRelease(budgetMs - RELEASE_MS, true).catch(failed));
      } else failed(error);
    }
  }

  async #sendRelease(budgetMs: number, detached: boolean): Promise<void> {
    const { view } = this.grant;
    // An older server grants no lease with a spend, and so never sees the field.
    if (view.spend === undefined) this.billed = undefined;
    const { used, billed, counted } = this;
    const report = { used, billed, counted, counted_window_ms: this.countedWindowMs, ...this.feedback };
    const options = { budgetMs, until: now() + budgetMs, detached };
    try {
      const { body } = await this.reports.send(view.id, "release", report, options);
      if (isObject(body) && typeof body.spend === "number") view.spend = body.spend;
      const state = isObject(body) && typeof body.state === "string" ? body.state : "released";
      if (state !== "released" && state !== "cancelled") {
        this.#lose(new LeaseLost(`The ${this.name} ended before its release.`, { state }));
      }
    } catch (error) {
      if (error instanceof LeaseLost) {
        if (error.code !== "lease-not-found") this.#lose(error);
        return;
      }
      if (error instanceof Unavailable && error.code !== NOT_ENABLED) throw error;
      // A rejected report must not keep the lease held.
      const isRejection = error instanceof RateQueueError && error.status !== undefined;
      if (!isRejection || !this.#dropReport(error)) throw error;
      await this.#sendRelease(budgetMs, detached);
    }
  }

  /** Drops the observations, which may name a removed limit, or else the outcome, the usage or the bill. */
  #dropReport(error: RateQueueError): boolean {
    if (this.countedWindowMs !== undefined && isUnknownField(error, "counted_window_ms")) {
      // A server before 0.4.0 takes one number for all limits. The usage keeps the long windows right.
      this.counted = this.countedWindowMs = undefined;
      return true;
    }
    const { observed, ...rest } = this.feedback;
    const hasUsage = (this.used ?? this.counted ?? this.billed) !== undefined;
    const what = Object.keys(this.feedback).length > 0 ? "feedback" : hasUsage ? "usage" : "";
    if (what === "feedback") this.feedback = observed ? rest : {};
    else if ((this.used ?? this.counted) !== undefined)
      this.used = this.counted = this.countedWindowMs = undefined;
    else this.billed = undefined;
    this.reportWasRejected = true;
    const message = `the server rejected the ${what} for ${this.grant.view.resource}`;
    if (what) this.cluster.warnOnce(`${message}: ${error.message}`, message);
    return what !== "";
  }
}
