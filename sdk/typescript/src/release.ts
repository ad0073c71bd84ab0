/** The request that ends one lease: its body, its forms for older servers, and its result. */

import type { Cluster } from "./cluster.js";
import { LeaseLost, messageOf, RateQueueError, Unavailable } from "./errors.js";
import { isUnknownField, NOT_ENABLED } from "./replies.js";
import type { Report, Reports } from "./reports.js";
import { now } from "./time.js";
import type { LeaseView } from "./types.js";
import { isObject } from "./validate.js";

/** The fields that servers before 0.4.0 reject. */
const NEWER_FIELDS = ["unused", "extended", "estimated", "counted_window_ms"] as const;
/** After this long, a response no longer describes the provider's rate limits. */
const FEEDBACK_MS = 20_000;

/** The holder of the lease. An abandoned acquire has none. */
export interface Owner {
  readonly isLost: boolean;
  lose(error: LeaseLost): void;
  /** Called if the server rejects a part of the report. */
  onRejection(): void;
}

/** Returns true if the lease's report changes a spend or a budget. */
export function hasBill({ spend, budgets = {}, over_budget = [] }: LeaseView): boolean {
  return spend !== undefined || Object.keys(budgets).length + over_budget.length > 0;
}

export class Release {
  readonly began = now();
  isDone = false;
  /** The cause of the last failure. */
  cause = "no response yet";

  /** With `unused`, the other fields of the report are sent only to a server that rejects it. */
  constructor(
    private readonly context: { cluster: Cluster; reports: Reports },
    readonly view: LeaseView,
    private report: Report,
    private readonly owner?: Owner,
  ) {
    // An older server grants no lease with a spend, and so never sees the field.
    if (view.spend === undefined) report.billed = undefined;
    // An older server would bill nothing for this dimension. It rejects `estimated`, and gets its own form.
    if (report.billed?.cache_write_1h !== undefined) report.estimated ??= false;
  }

  get body(): Report {
    const { report } = this;
    if (report.unused) return { unused: true, extended: report.extended || undefined };
    const ageMs = Math.floor(now() - this.began);
    if (ageMs < FEEDBACK_MS) return report;
    const { observed: _, ...rest } = report;
    // The outcome stays, because it decides the bill.
    if (rest.outcome === "throttled") rest.retry_after_ms = Math.max((rest.retry_after_ms ?? 0) - ageMs, 1);
    return rest;
  }

  /** Sends the release for up to `budgetMs`. Resolves to false if no node completed it. Never rejects. */
  async send(budgetMs: number, detached: boolean): Promise<boolean> {
    while (!this.isDone) {
      const { report } = this;
      try {
        const options = { budgetMs, until: now() + budgetMs, detached };
        this.confirm((await this.context.reports.send(this.view.id, "release", this.body, options)).body);
      } catch (error) {
        this.cause = messageOf(error);
        if (error instanceof Unavailable && error.code !== NOT_ENABLED) break;
        if (error instanceof LeaseLost) this.#onEnded(error);
        // A concurrent call may have simplified the report already.
        else if (report === this.report && !this.#simplify(error)) this.giveUp();
      }
    }
    return this.isDone;
  }

  /** Reads the body of a successful response. */
  confirm(body: unknown): void {
    this.isDone = true;
    if (!isObject(body)) return;
    const { spend, state } = body;
    if (typeof spend === "number") this.view.spend = spend;
    if (typeof state === "string" && state !== "released" && state !== "cancelled" && !this.report.unused) {
      this.owner?.lose(new LeaseLost(`The ${nameOf(this.view)} ended before its release.`, { state }));
    }
  }

  /** Ends the retries. The log then has what an operator needs to correct the bill. */
  giveUp(cause = this.cause): void {
    if (this.isDone) return;
    this.isDone = true;
    const { view, owner } = this;
    const { cluster } = this.context;
    if (hasBill(view)) {
      const { used, billed, estimated, unused, outcome } = this.body;
      const report = JSON.stringify({ used, billed, estimated, unused, outcome });
      const reserved = JSON.stringify({ spend: view.spend, budgets: view.budgets });
      const amounts = `lane ${view.lane ?? "default"}, report ${report}, reserved ${reserved}`;
      cluster.warn(`cannot release the ${nameOf(view)}, so its report may be lost (${amounts}): ${cause}`);
    } else if (owner && !owner.isLost) {
      cluster.warn(`cannot release the ${nameOf(view)}, so it will expire: ${cause}`);
    }
  }

  /** The server applies the report of an expired lease, unless it has evicted that lease. */
  #onEnded(error: LeaseLost): void {
    if (error.code !== "lease-not-found") this.owner?.lose(error);
    else if (hasBill(this.view)) this.giveUp();
    this.isDone = true;
  }

  /** Removes what the server may have rejected, so that the lease still ends. Returns false if nothing is left. */
  #simplify(error: unknown): boolean {
    if (!(error instanceof RateQueueError) || error.status === undefined) return false;
    const { report } = this;
    const isTooNew = (field: string) =>
      Reflect.get(report, field) !== undefined && isUnknownField(error, field);
    if (error.status === 400 && (report.unused || NEWER_FIELDS.some(isTooNew))) {
      this.report = olderForm(report);
      return true;
    }
    // Without its key, the server accepts no other form either.
    const [part, rest] = error.status === 401 ? [] : (withoutPart(report) ?? []);
    if (!rest || !this.owner) return false;
    this.report = rest;
    this.owner.onRejection();
    const message = `the server rejected the ${part} for ${this.view.resource}`;
    this.context.cluster.warnOnce(`${message}: ${error.message}`, message);
    return true;
  }
}

export function nameOf({ id, resource }: LeaseView): string {
  return `lease ${id} of ${resource}`;
}

/** Returns a report as a server before 0.4.0 accepts it. */
function olderForm(report: Report): Report {
  const older = { ...report };
  for (const field of NEWER_FIELDS) older[field] = undefined;
  // Such a server takes one number for all limits. The usage keeps the long windows right.
  if (report.counted_window_ms !== undefined) older.counted = undefined;
  const { cache_write_1h: hourly, ...billed } = report.billed ?? {};
  if (hourly !== undefined) older.billed = { ...billed, cache_write: (billed.cache_write ?? 0) + hourly };
  return older;
}

/** Drops the observations, which may name a removed limit, or else the outcome, the usage or the bill. */
function withoutPart(report: Report): [part: string, rest: Report] | undefined {
  const { observed, ...unobserved } = report;
  const { outcome, retry_after_ms, ...usage } = unobserved;
  const { used, counted, billed, estimated } = usage;
  if (observed) return ["feedback", unobserved];
  if ((outcome ?? retry_after_ms) !== undefined) return ["feedback", usage];
  if ((used ?? counted) !== undefined) return ["usage", billed ? { billed, estimated } : {}];
  return (billed ?? estimated) === undefined ? undefined : ["usage", {}];
}
