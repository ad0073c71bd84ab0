/** The request that ends one lease: its body and its result. */

import { type Cluster, leaseCall, leaseSubject } from "./cluster.js";
import { LeaseLost, messageOf, RateQueueError, Unavailable } from "./errors.js";
import type { Report } from "./reports.js";
import type { Retryable } from "./retries.js";
import { now } from "./time.js";
import type { LeaseView } from "./types.js";
import { isObject } from "./validate.js";

/** After this long, a response no longer describes the provider's rate limits. */
const FEEDBACK_MS = 20_000;

/** The holder of the lease. An abandoned acquire has none. */
export interface Owner {
  readonly isLost: boolean;
  lose(error: LeaseLost): void;
  /** Called if the server rejects a part of the report. */
  onRejection(): void;
  /** Called once, when the server has answered or the release is given up. */
  onReleased(spend: Spend | undefined): void;
}

/** The final spend of a lease and its estimated part, in millionths. */
export interface Spend {
  total: number;
  estimated: number;
}

/** Returns true if the lease's report changes a spend or a budget. */
export function hasBill({ spend, budgets = {}, over_budget = [] }: LeaseView): boolean {
  return spend !== undefined || Object.keys(budgets).length + over_budget.length > 0;
}

export class Release implements Retryable {
  readonly began = now();
  isDone = false;
  /** The cause of the last failure. */
  cause = "no response yet";

  /** With `unused`, the usage and the feedback are dropped, because the server rejects the combination. */
  constructor(
    private readonly cluster: Cluster,
    readonly view: LeaseView,
    private report: Report,
    private readonly owner?: Owner,
  ) {
    if (report.unused) this.report = { unused: true, extended: report.extended || undefined };
    // `billed` has no effect without a spend.
    else if ((view.spend ?? report.spend) === undefined) report.billed = report.estimated_part = undefined;
  }

  get subject(): string {
    return leaseSubject(this.view.id);
  }

  get hasBill(): boolean {
    return hasBill(this.view) || this.report.spend !== undefined;
  }

  get body(): Report {
    const { report } = this;
    const ageMs = Math.floor(now() - this.began);
    if (ageMs < FEEDBACK_MS) return report;
    const { observed, overloaded, ...rest } = report;
    // The outcome stays, because it decides the bill.
    if (rest.outcome === "throttled") rest.retry_after_ms = Math.max((rest.retry_after_ms ?? 0) - ageMs, 1);
    return rest;
  }

  async send(budgetMs: number, detached: boolean): Promise<boolean> {
    while (!this.isDone) {
      const { report } = this;
      try {
        const options = { budgetMs, until: now() + budgetMs, detached };
        this.confirm((await this.cluster.call(leaseCall(this.view.id, "release", this.body), options)).body);
      } catch (error) {
        this.cause = messageOf(error);
        if (error instanceof Unavailable) break;
        if (error instanceof LeaseLost) this.#onEnded(error);
        // A concurrent call may have simplified the report already.
        else if (report === this.report && !this.#simplify(error)) this.giveUp();
      }
    }
    return this.isDone;
  }

  /** Reads the body of a successful response. */
  confirm(body: unknown): void {
    const { spend, estimated_spend: part, state } = isObject(body) ? body : {};
    if (typeof spend === "number") this.view.spend = spend;
    const estimated = typeof part === "number" ? part : 0;
    this.#finish(typeof spend === "number" ? { total: spend, estimated } : undefined);
    if (typeof state === "string" && state !== "released" && state !== "cancelled" && !this.report.unused) {
      this.owner?.lose(new LeaseLost(`The ${nameOf(this.view)} ended before its release.`, { state }));
    }
  }

  /** Ends the retries. The log then has what an operator needs to correct the bill. */
  giveUp(cause = this.cause): void {
    if (this.isDone) return;
    this.#finish();
    const { cluster, view, owner } = this;
    if (this.hasBill) {
      const { counted, counted_window_ms, observed, retry_after_ms, extended, overloaded, ...bill } =
        this.body;
      const report = JSON.stringify(bill);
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
    else if (this.hasBill) this.giveUp();
    this.#finish();
  }

  #finish(spend?: Spend): void {
    if (this.isDone) return;
    this.isDone = true;
    this.owner?.onReleased(spend);
  }

  /** Removes what the server has rejected, so that the lease still ends. Returns false if nothing is left. */
  #simplify(error: unknown): boolean {
    if (!(error instanceof RateQueueError) || error.status === undefined) return false;
    // Without its key, the server accepts no other form either.
    const [part, rest] = error.status === 401 ? [] : (withoutPart(this.report, error.field) ?? []);
    if (!rest || !this.owner) return false;
    this.report = rest;
    this.owner.onRejection();
    const message = `the server rejected the ${part} for ${this.view.resource}`;
    this.cluster.warnOnce(`${message}: ${error.message}`, message);
    return true;
  }
}

export function nameOf({ id, resource }: LeaseView): string {
  return `lease ${id} of ${resource}`;
}

/** Drops the field that the server named. If it named none: the observations, the outcome, the usage or the bill. */
function withoutPart(report: Report, field: string | undefined): [part: string, rest: Report] | undefined {
  if (field === "paid" && report.paid) return ["paid budgets", { ...report, paid: undefined }];
  if ((field === "billed" || field === "estimated_part") && report.billed) {
    const estimated = report.estimated ?? (report.estimated_part && true);
    return ["billed usage", { ...report, billed: undefined, estimated_part: undefined, estimated }];
  }
  const { observed, ...unobserved } = report;
  const { outcome = "ok", retry_after_ms, overloaded, ...usage } = unobserved;
  const { used, counted, counted_window_ms, ...bill } = usage;
  const hasAmount = (bill.billed ?? bill.spend ?? bill.paid) !== undefined;
  if (observed) return ["feedback", unobserved];
  if (outcome !== "ok" || retry_after_ms !== undefined) return ["feedback", usage];
  // Every server accepts a success.
  const success = { outcome: report.outcome };
  if ((used ?? counted) !== undefined) return ["usage", hasAmount ? { ...bill, ...success } : success];
  return hasAmount || bill.estimated ? ["usage", success] : undefined;
}
