/** The calls of `onRelease`, and their argument. */

import type { Grant } from "./acquire.js";
import type { Cluster } from "./cluster.js";
import { messageOf } from "./errors.js";
import { decodeName } from "./names.js";
import { runInScope, type Scope } from "./options.js";
import type { Spend } from "./release.js";
import { parsePolicy, parseRemaining } from "./remaining.js";
import type { BudgetStatus, OnRelease, ReleaseInfo } from "./types.js";
import { outliveRequest } from "./workerd.js";

const MILLION = 1e6;
/** A limit's name has no colon. */
const BUDGET_LIMIT = /^budget:(.+):([^:]+)$/;

/** A request's lease that has ended. */
export interface Ended extends Pick<ReleaseInfo, "model" | "metadata" | "usage"> {
  grant: Grant;
  /** Undefined without a spend, or without the server's answer. */
  spend: Spend | undefined;
  /** True if another lease pays for the request. */
  isPaid: boolean;
}

export function releaseInfo({ grant, spend, isPaid, model, metadata, usage }: Ended): ReleaseInfo {
  const { resource, lane, waited_ms: waitedMs = 0 } = grant.view;
  return {
    resource,
    model,
    lane: decodeName(lane ?? "") ?? "default",
    metadata,
    waitedMs,
    cost: spend && spend.total / MILLION,
    estimatedCost: spend && spend.estimated / MILLION,
    usage,
    // The budgets of a paid lease are charged, although its spend is 0.
    budgets: budgetsOf(grant, isPaid ? undefined : spend?.total),
  };
}

/** Returns the budgets as of the grant, with the final `spend` in place of the reservation. */
function budgetsOf({ view, rateLimit, rateLimitPolicy }: Grant, spend: number | undefined) {
  const policies = parsePolicy(rateLimitPolicy);
  const budgets = new Map<string, Record<string, BudgetStatus>>();
  for (const [item, given] of Object.entries(parseRemaining(rateLimit))) {
    const [, budget, limit] = BUDGET_LIMIT.exec(item) ?? [];
    if (budget === undefined || limit === undefined) continue;
    const policy = policies.get(item);
    const status: BudgetStatus = policy ? { ...given, quota: policy.quota } : given;
    if (policy?.countsSpend && spend !== undefined)
      status.remaining = Math.max(status.remaining + (view.budgets?.[budget]?.[limit] ?? 0) - spend, 0);
    budgets.set(budget, { ...budgets.get(budget), [limit]: status });
  }
  return Object.fromEntries(budgets);
}

/** Calls the listeners under the request's own options, because a batch of releases has those of any of them. */
export function notify(
  cluster: Cluster,
  listeners: readonly OnRelease[],
  scope: Scope | undefined,
  info: ReleaseInfo,
): void {
  const log = (error: unknown) => cluster.warn(`onRelease failed for ${info.resource}: ${messageOf(error)}`);
  for (const listener of listeners) outliveRequest(runInScope(scope, async () => listener(info)).catch(log));
}
