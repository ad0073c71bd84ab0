/**
 * The in-process limiter behind `onUnavailable: { local }`. A rate admits at most its share of the
 * quota in any window. That includes a calendar period, and a token bucket, which also keeps its
 * share of `burst`.
 */

import { windowOf } from "./durations.js";
import type { Limit, Load } from "./types.js";
import { total } from "./validate.js";

const CONCURRENCY_POLL_MS = 50;
/** A wait this short is an error of floating-point arithmetic. */
const ROUNDING_MS = 0.001;

/** The local share of the limits of one resource. */
export class LocalLimiter {
  #shares = new Map<string, Share>();

  /** Applies new limits. A limit with the same name and kind keeps its usage. */
  resize(limits: Readonly<Record<string, Limit>>, fraction: number): void {
    const before = this.#shares;
    this.#shares = new Map();
    for (const [name, limit] of Object.entries(limits)) {
      const key = `${limit.kind} ${name}`;
      const share = before.get(key) ?? new Share(limit);
      share.resize(limit, fraction);
      this.#shares.set(key, share);
    }
  }

  /** Returns the time until a load may fit: 0 if it fits now, and infinity if it never will. */
  waitMs(load: Load, nowMs: number): number {
    return Math.max(0, ...[...this.#shares.values()].map((share) => share.waitMs(share.cost(load), nowMs)));
  }

  /** Charges a load. The result releases it, and debits the usage above it, because estimates err low. */
  charge(load: Load, nowMs: number): (used: Load | undefined, nowMs: number) => void {
    const charges = [...this.#shares.values()].map((share) => ({ share, amount: share.cost(load) }));
    for (const { share, amount } of charges) share.charge(amount, nowMs);
    return (used, releasedMs) => {
      for (const { share, amount } of charges) share.release(amount, used, releasedMs);
    };
  }
}

/** The local share of one limit. */
class Share {
  #quota = 0;
  #capacity = 0;
  /** Undefined for a concurrency limit. */
  #windowMs: number | undefined;
  /** 0 unless the limit is a token bucket. */
  #burst = 0;
  #used = 0;
  readonly #log: { at: number; amount: number }[] = [];
  /** The units of a token bucket that have not drained at `#drainedAt`. */
  #backlog = 0;
  #drainedAt = 0;

  constructor(private limit: Limit) {}

  resize(limit: Limit, fraction: number): void {
    // The epsilon makes 1/49 of 49 equal 1.
    const shareOf = (units: number) => Math.floor(units * fraction + 1e-9);
    this.limit = limit;
    this.#quota = shareOf(limit.quota);
    this.#windowMs = limit.kind === "concurrency" ? undefined : windowOf(limit);
    const burst = (limit.algorithm === "token_bucket" && this.#windowMs && this.#quota && limit.burst) || 0;
    this.#burst = burst && Math.max(1, shareOf(burst));
    // A load that the server would grant is not too large merely because the burst is shared.
    this.#capacity = burst && !limit.overdraft ? Math.min(this.#quota, burst) : this.#quota;
  }

  cost(load: Load): number {
    const name = this.limit.cost ?? (this.limit.kind === "concurrency" ? "one" : "load");
    if (name === "one") return 1;
    if (name === "load") return total(load);
    const dimensions = new Map(Object.entries(load));
    return dimensions.get(name) ?? dimensions.get(name.replace(/^(in|out)put_tokens$/, "$1put")) ?? 0;
  }

  waitMs(amount: number, nowMs: number): number {
    if (amount > this.#capacity) return Infinity;
    if (this.#windowMs === undefined) return this.#used + amount <= this.#quota ? 0 : CONCURRENCY_POLL_MS;
    const start = nowMs - this.#windowMs;
    while (this.#log[0] && this.#log[0].at <= start) this.#used -= this.#log.shift()?.amount ?? 0;
    const windowWaitMs = this.#log[0] && this.#used + amount > this.#quota ? this.#log[0].at - start : 0;
    if (!this.#burst || !amount) return windowWaitMs;

    // An amount above the burst needs a full bucket, and leaves it in debt.
    const excess = this.#backlogAt(nowMs) + Math.min(amount, this.#burst) - this.#burst;
    const pacedMs = (excess * this.#windowMs) / this.#quota;
    return Math.max(windowWaitMs, pacedMs > ROUNDING_MS ? pacedMs : 0);
  }

  charge(amount: number, nowMs: number): void {
    this.#used += amount;
    if (this.#windowMs !== undefined && amount > 0) this.#log.push({ at: nowMs, amount });
    if (!this.#burst) return;
    this.#backlog = Math.min(this.#backlogAt(nowMs) + amount, this.#burst + this.#quota);
    this.#drainedAt = nowMs;
  }

  release(amount: number, used: Load | undefined, nowMs: number): void {
    if (this.#windowMs === undefined) this.#used -= amount;
    else if (used !== undefined && this.limit.true_up !== "none") {
      this.charge(Math.max(this.cost(used) - amount, 0), nowMs);
    }
  }

  #backlogAt(nowMs: number): number {
    return Math.max(0, this.#backlog - ((nowMs - this.#drainedAt) * this.#quota) / (this.#windowMs ?? 1));
  }
}
