import { enterBlock } from "./blocks.js";
import type { Holder } from "./holder.js";
import { decodeName } from "./names.js";
import { parseRemaining } from "./remaining.js";
import { feedbackFields } from "./reports.js";
import { now } from "./time.js";
import type { Billed, Duration, Feedback, LimitStatus, Load } from "./types.js";
import { checkBilled, checkDuration, checkLoad, checkOptions, isObject } from "./validate.js";

const dropped = new FinalizationRegistry<Holder>((holder) => {
  if (holder.releasing) return;
  holder.cluster.warn(`the ${holder.name} was dropped. Use "await using" or call release().`);
  void holder.end();
});

const READ_SIGNAL = Symbol("readSignal");
/**
 * An own property that uses no private field, so that `{ ...lease }` and a `Proxy` have it. All leases
 * share the getter, because V8 would keep one getter per lease, and its lease, until a full collection.
 */
const SIGNAL = {
  enumerable: true,
  get(this: { [READ_SIGNAL](): AbortSignal }): AbortSignal {
    return this[READ_SIGNAL]();
  },
};

/** A held lease. It is extended in the background until it is released. */
export class Lease implements AsyncDisposable {
  readonly id: string;
  /** For a pool, the member that granted the lease. */
  readonly resource: string;
  /** The lane as text, without percent-encoding. */
  readonly lane: string;
  /** The units charged, by limit. */
  readonly charged: Readonly<Record<string, number>>;
  /** Time spent in the queue. */
  readonly waitedMs: number;
  /** True if `onUnavailable` granted this lease instead of a node. */
  readonly degraded: boolean;
  /**
   * True if a node granted the lease without waiting for a commit, which needs `grants: "fast"` on
   * the resource. The end of its scope releases such a lease in the background.
   */
  readonly fast: boolean;
  /** Aborts with `LeaseLost` when the lease is lost. A normal release does not abort it. */
  declare readonly signal: AbortSignal;
  readonly #holder: Holder;

  /** @internal */
  constructor(holder: Holder) {
    const { view, releaseLocal } = holder.grant;
    this.id = view.id;
    this.resource = view.resource;
    this.lane = decodeName(view.lane ?? "") ?? "default";
    this.charged = view.charged ?? {};
    this.waitedMs = view.waited_ms ?? 0;
    this.degraded = releaseLocal !== undefined;
    this.fast = view.fast === true;
    // Configurable, so that a `Proxy` may return it bound.
    Object.defineProperty(this, READ_SIGNAL, { configurable: true, value: () => holder.signal });
    Object.defineProperty(this, "signal", SIGNAL);
    this.#holder = holder;
    // A registration is slow, and most leases end before they need one.
    holder.unlessShortLived(() => dropped.register(this, holder, this));
  }

  /**
   * A number above that of every earlier lease of the resource, or 0 if degraded. Storage that you
   * write to should reject lower numbers than it has seen. The tokens of a resource with fast
   * grants are unique, but not ordered. Throws `LeaseLost`.
   */
  get fencingToken(): number {
    this.check();
    return this.#holder.grant.view.fencing_token ?? 0;
  }

  /** The units that the grant charged to budgets, by budget and limit. */
  get budgets(): Readonly<Record<string, Readonly<Record<string, number>>>> {
    return this.#holder.grant.view.budgets ?? {};
  }

  /**
   * The quota that remained after the grant: by limit, `lane:LIMIT` and `budget:NAME:LIMIT`. Reading it
   * sends no request. It is empty if the lease is degraded.
   */
  get limits(): Readonly<Record<string, LimitStatus>> {
    return parseRemaining(this.#holder.grant.rateLimit);
  }

  /** The shadow budgets that would have rejected the acquire. */
  get overBudget(): readonly string[] {
    return this.#holder.grant.view.over_budget ?? [];
  }

  /**
   * The price of the load in millionths of the currency, if the resource has prices. Once the server
   * has confirmed the release, this is the final spend.
   */
  get spend(): number | undefined {
    return this.#holder.grant.view.spend;
  }

  /** The time for which the lease is valid without another extension. */
  get expiresInMs(): number {
    return this.released || this.#holder.isLost ? 0 : Math.max(0, this.#holder.validUntil - now());
  }

  get released(): boolean {
    return this.#holder.releasing !== undefined;
  }

  /** Throws `LeaseLost` if the lease was lost or released. */
  check(): void {
    this.#holder.check();
  }

  /**
   * Records the total usage, which is sent with the release. The server refunds or debits the
   * difference to the load. The last report counts, even if the lease was lost.
   *
   * `billed` decides the spend in place of `used`, and has no effect without prices.
   */
  report(used: Load, options: { billed?: Billed | undefined }): void;
  report(used: Load): void;
  report(used: Load, options?: { billed?: Billed | undefined }): void {
    const checked = checkLoad("used", used);
    // As a callback, the method may receive other arguments.
    if (isObject(options)) checkOptions(options, ["billed"]);
    const billed = options?.billed === undefined ? undefined : checkBilled(options.billed);
    if (this.released) this.check();
    this.#holder.reported.used = checked;
    this.#holder.reported.billed = billed;
  }

  /**
   * Sends feedback about the provider's response now. The lease keeps its deadline.
   *
   * A throttled lease without output costs its budgets nothing. If a retry under the same lease
   * succeeds, pass `outcome: "ok"` here or to `release`.
   */
  async feedback(feedback: Feedback): Promise<void> {
    await this.#holder.report(feedbackFields(this.#holder.cluster, feedback));
  }

  /** Extends the lease now. A given `ttlMs` also applies to later heartbeats. */
  async extend(ttlMs?: Duration): Promise<void> {
    await this.#holder.extend(ttlMs === undefined ? undefined : checkDuration("ttlMs", ttlMs, 1));
  }

  /**
   * Releases the lease, optionally with feedback, and always waits for the server.
   * Later calls do nothing. If no node responds within 3 s, it resolves and the release
   * continues in the background, for ten minutes if the lease has a spend or budgets.
   */
  async release(options: Feedback & { billed?: Billed | undefined } = {}): Promise<void> {
    checkOptions(options, ["outcome", "retryAfterMs", "observed", "billed"]);
    const { outcome, retryAfterMs, observed, billed } = options;
    const fields = feedbackFields(this.#holder.cluster, { outcome, retryAfterMs, observed });
    if (!this.released && billed !== undefined) this.#holder.reported.billed = checkBilled(billed);
    if (!this.released) Object.assign(this.#holder.reported, fields);
    dropped.unregister(this);
    await this.#holder.end();
  }

  /** `await using` reads this property where its block begins. */
  get [Symbol.asyncDispose](): () => Promise<void> {
    enterBlock(this.#holder);
    return this.#dispose;
  }

  async #dispose(): Promise<void> {
    dropped.unregister(this);
    await this.#holder.end(true);
  }
}
