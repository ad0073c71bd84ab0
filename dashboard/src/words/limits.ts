// Descriptions of limits and queue settings.

import type { Limit, Period, Resource } from "../api/types.ts";
import { duration, plural, window } from "./format.ts";
import { isSpend, unitsOf } from "./money.ts";
import { OPEN_QUOTA } from "./presets.ts";

/** The start of each period. */
export const PERIODS: Record<Period, string> = {
  minute: "on the minute",
  hour: "on the hour",
  day: "at midnight",
  week: "on Monday",
  month: "on the 1st",
};

/** Returns true if the quota only stands for "unknown". */
export function isOpen(limit: Limit, adaptive: boolean | undefined): boolean {
  return adaptive === true && limit.kind === "rate" && limit.quota >= OPEN_QUOTA;
}

/** `a minute`, `in 10 s`. */
export function periodWords(limit: Limit): string {
  if (!limit.period) return window(limit.window_ms ?? 1_000);
  return `${limit.period === "hour" ? "an" : "a"} ${limit.period}`;
}

/** `90,000 a minute, bursts of 30,000`, `20 at once`, `1,000 a day, reset at midnight (UTC)`. */
export function limitWords(name: string, limit: Limit, adaptive?: boolean): string {
  const units = unitsOf(name, limit);
  if (limit.kind === "concurrency") return `${units(limit.quota)} at once`;
  const open = isOpen(limit, adaptive);
  const base = `${open ? "as many as the provider allows" : units(limit.quota)} ${periodWords(limit)}`;
  if (limit.period) return `${base}, reset ${PERIODS[limit.period]} (${limit.time_zone ?? "UTC"})`;
  const burst = limit.burst ?? limit.quota;
  if (limit.algorithm !== "token_bucket" || (open && burst >= OPEN_QUOTA)) return base;
  return `${base}, bursts of ${units(burst)}`;
}

export function costOf(limit: Limit): string {
  return limit.cost ?? (limit.kind === "rate" ? "load" : "one");
}

/** Describes the cost of an acquire. */
export function costWords(name: string, limit: Limit): string {
  const cost = costOf(limit);
  if (cost === "one") return "counts requests";
  if (isSpend(name, limit)) return "counts spend";
  return cost === "load" ? "counts the load" : `counts the ${cost} of the load`;
}

/** One line for a queue's settings. */
export function queueWords(resource: Resource): string {
  if (resource.queue.max_wait_ms === 0 || resource.queue.max_waiting === 0)
    return "No queue: a request that does not fit is rejected.";
  const early = resource.queue.fail_fast
    ? " Fail fast: a request that cannot be granted within its wait is rejected at once."
    : "";
  const wait = resource.uncapped_waits
    ? "until its own timeout"
    : `for at most ${duration(resource.queue.max_wait_ms)}`;
  return `Up to ${plural(resource.queue.max_waiting, "request")} may wait, each ${wait}.${early}`;
}
