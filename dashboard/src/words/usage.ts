// The use of a quota. A token bucket's `used` is only its backlog, so gauges show the last window instead.

import type { Limit, LimitStats, Series } from "../api/types.ts";
import { capacity } from "./blocks.ts";
import { unitsOf } from "./money.ts";

/** Returns the units used in the last window, and their bound. An older server reports only the backlog. */
export function quotaUse(now: LimitStats, limit: Limit | undefined): { used: number; most: number } {
  if (now.quota_used == null) return { used: now.used, most: capacity(now, limit) };
  return { used: now.quota_used, most: now.pace ?? now.quota };
}

export function fullness(now: LimitStats): number {
  return now.quota_utilization ?? now.utilization;
}

/** Returns the series of each limit's use of its quota. */
export function fullnessSeries(series: Series): NonNullable<Series["utilization"]> {
  return series.quota_utilization ?? series.utilization ?? {};
}

/** Says what a token bucket can grant now, if that does not follow from the use of its quota. */
export function burstWords(name: string, limit: Limit, now: LimitStats): string {
  const { used, most } = quotaUse(now, limit);
  const burst = capacity(now, limit);
  if (limit.algorithm !== "token_bucket" || (used === now.used && most === burst)) return "";
  const units = unitsOf(name, limit);
  const excess = used > most ? " A window can exceed the quota by up to the burst." : "";
  return `${units(now.remaining)} of a burst of ${units(burst)} can be granted now.${excess}`;
}
