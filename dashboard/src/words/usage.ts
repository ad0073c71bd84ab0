// The use of a quota. A token bucket's `used` is only its backlog, so gauges show the last window instead.

import type { Limit, LimitStats } from "../api/types.ts";
import { unitsOf } from "./money.ts";

/** Returns the units used in the last window, and their bound. */
export function quotaUse(now: LimitStats): { used: number; most: number } {
  return { used: now.quota_used, most: now.pace ?? now.quota };
}

/** Says what a token bucket can grant now, if that does not follow from the use of its quota. */
export function burstWords(name: string, limit: Limit, now: LimitStats): string {
  const { used, most } = quotaUse(now);
  const burst = now.capacity;
  if (limit.algorithm !== "token_bucket" || (used === now.used && most === burst)) return "";
  const units = unitsOf(name, limit);
  const excess = used > most ? " A window can exceed the quota by up to the burst." : "";
  return `${units(now.remaining)} of a burst of ${units(burst)} can be granted now.${excess}`;
}
