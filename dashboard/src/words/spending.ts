// Attributes daily usage to a budget.
//
// The server records daily usage by resource and lane, and not by budget. So a budget's breakdown is built
// from the usage of the resources that charge it. For a resource whose `budgets` has:
//
// - `team`, all of its usage counts for the budget `team`.
// - `tenant:{lane}`, the usage of its lane `acme` counts for the budget `tenant:acme`.
// - `tenant:{lane=batch}`, the usage of its lane `default` also counts for `tenant:batch`.
// - `user:{metadata.id}`, no breakdown is possible, because daily usage does not record metadata.

import type { DailyUsage, Limit, LimitStats, Period, Resource, ResourceStats } from "../api/types.ts";
import { budgetRanges, DEFAULT_LANE, entryRange, placeholdersOf } from "./budgets.ts";
import { type Layer, sumOf } from "./daily.ts";
import { DAY_MS, type DayRange, dayOf, monthOf } from "./days.ts";
import { hasPrefix, startOf, templateOf } from "./role.ts";
import type { Measure } from "./usage-query.ts";

const PERIOD_MS: Record<Period, number> = {
  minute: 60_000,
  hour: 3_600_000,
  day: DAY_MS,
  week: 7 * DAY_MS,
  month: 31 * DAY_MS,
};

/** A row of usage, with the placement of its resource. */
export type Charge = DailyUsage & { placement: string };

/** Selects rows in `GET /v1/usage`. */
export type Selector = { lane: string } | { prefix: string };

/** Returns the limit that the breakdown follows: the longest one on spend, or else the longest one. */
export function mainLimit({ limits }: Resource): [string, Limit] {
  const length = (limit: Limit) => (limit.period ? PERIOD_MS[limit.period] : (limit.window_ms ?? 0));
  const sorted = Object.entries(limits).sort(
    ([, a], [, b]) => Number(b.cost === "spend") - Number(a.cost === "spend") || length(b) - length(a),
  );
  return sorted[0] as [string, Limit]; // A resource has at least one limit.
}

/** Returns the limit with the largest used share. */
export function fullestLimit(
  { limits }: Resource,
  stats: ResourceStats,
): [string, Limit, LimitStats] | undefined {
  const all = Object.entries(limits).flatMap(([name, limit]): [string, Limit, LimitStats][] =>
    stats.limits[name] ? [[name, limit, stats.limits[name]]] : [],
  );
  // Among limits in the same unit, only the smallest remainder can be spent.
  return all
    .filter(
      ([, limit, now]) =>
        !all.some(([, other, its]) => other.cost === limit.cost && its.remaining < now.remaining),
    )
    .sort(([, , a], [, , b]) => b.utilization - a.utilization)[0];
}

/** Returns the column of daily usage that a limit counts. Null if the limit counts one dimension. */
export function measureOf({ cost }: Limit): Measure | null {
  if (cost === "spend") return "spend";
  if (cost === "one") return "leases";
  return (cost ?? "load") === "load" ? "used" : null;
}

/** Returns the dates of a limit's current week or month, or else the UTC days of its window. */
export function periodDays({ period, time_zone, window_ms }: Limit, now: number): DayRange {
  if (period !== "month" && period !== "week") return { from: dayOf(now - (window_ms ?? 0)), to: dayOf(now) };
  // Swedish dates have the form YYYY-MM-DD.
  const today = Date.parse(new Date(now).toLocaleDateString("sv", { timeZone: time_zone ?? "UTC" }));
  const monday = today - ((new Date(today).getUTCDay() + 6) % 7) * DAY_MS;
  const { from, to } =
    period === "month" ? monthOf(today) : { from: dayOf(monday), to: dayOf(monday + 6 * DAY_MS) };
  // Current usage goes to the row of the UTC day, which can lie just outside the local dates.
  return { from: dayOf(Math.min(now, Date.parse(from))), to: dayOf(Math.max(now, Date.parse(to))) };
}

/** Returns the selectors of the rows with which a resource or template charges a budget. */
export function selectorsOf(source: Resource, budget: string): Selector[] {
  return [...(source.budgets ?? []), ...(source.shadow_budgets ?? [])].flatMap((entry): Selector[] => {
    if (entry === budget) return [{ prefix: startOf(source) }];
    const suffix = placeholdersOf(entry).at(-1)?.after ?? "";
    const named = budget.slice(entryRange(entry).start.length, budget.length - suffix.length);
    return [...new Set([named, DEFAULT_LANE])].flatMap((lane) => {
      const { start, isPrefix } = entryRange(entry, lane);
      return !isPrefix && start === budget ? [{ lane }] : [];
    });
  });
}

/** Keeps each row once, if the current definition of its resource charges the budget with it. */
export function chargesOf(rows: DailyUsage[], budget: string, definitions: Resource[]): Charge[] {
  const templates = definitions.filter(hasPrefix);
  const named = new Map(definitions.filter((each) => !hasPrefix(each)).map((each) => [each.name, each]));
  const charges = new Map<string, Charge>();
  for (const row of rows) {
    const source = named.get(row.resource) ?? templateOf(row.resource, templates);
    if (
      source &&
      budgetRanges(source, row.lane).some(({ start, isPrefix }) => !isPrefix && start === budget)
    ) {
      charges.set(`${row.resource} ${row.lane} ${row.month ?? row.day}`, {
        ...row,
        placement: source.placement,
      });
    }
  }
  return [...charges.values()];
}

/** Sums the charges by placement or by resource, with the largest sum first. */
export function sharesOf(
  charges: Charge[],
  by: "placement" | "resource",
  measure: Measure,
): [string, bigint][] {
  const sums = new Map<string, bigint>();
  for (const charge of charges)
    sums.set(charge[by], (sums.get(charge[by]) ?? 0n) + BigInt(charge[measure] ?? 0));
  return [...sums].sort(([a, x], [b, y]) => Number(y - x) || (a < b ? -1 : 1));
}

/** Returns the running total of each placement, for the days up to `today`. */
export function runningTotals(charges: Charge[], days: string[], today: string, measure: Measure): Layer[] {
  return sharesOf(charges, "placement", measure).map(([label, total]) => {
    const own = charges.filter(({ placement }) => placement === label);
    const upTo = (day: string) => sumOf(own.filter((charge) => charge.day <= day))[measure] ?? 0n;
    return { label, total, values: days.filter((day) => day <= today).map(upTo) };
  });
}
