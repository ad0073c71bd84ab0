/** The provider's quotas, as its headers and errors describe them, and the limits that they apply to. */

import { PROVIDERS } from "../data.generated.js";
import { windowOf } from "../durations.js";
import type { Limit, Observation } from "../types.js";
import { contains, select, strings } from "./paths.js";
import { ERRORS, type Provider } from "./profile.js";
import { DAY_MS, duration, HOUR_MS, MINUTE_MS, rfc3339, seconds } from "./times.js";

const RESET_MS_MIN = 1000;

interface Entry {
  name: string;
  unit: string;
  window_ms: number;
  reset?: string;
  or_day?: boolean;
  scope?: { header: string; default: string; window_ms: Record<string, number> };
}

const HEADERS: Record<string, Entry[]> = PROVIDERS.headers;
const UNITS: Record<string, { costs: string[]; limit_min: number }> = PROVIDERS.units;

export interface Quota {
  unit: string;
  windowMs: number;
  remaining: number;
  limit: number | undefined;
  resetMs: number | undefined;
  /** False if the quota says nothing about limits with a shorter window. */
  boundsShorter: boolean;
}

/** The head of a response, and the facts that its headers depend on. */
export interface Head {
  headers: Headers;
  resource: string;
  /** False for a server that is only compatible with the provider. */
  identified: boolean;
  /** The provider's time. */
  nowMs: number;
}

export function quotasInHeaders(provider: Provider, head: Head): Quota[] {
  return provider.headers
    .flatMap((list) => HEADERS[list] ?? [])
    .flatMap((entry) => quotaOf(entry, head) ?? []);
}

function quotaOf(entry: Entry, head: Head): Quota | undefined {
  const header = (part: string) => head.headers.get(entry.name.replace("*", part));
  const remaining = remainingOf(header("remaining"));
  let windowMs = scopedWindow(entry, head);
  if (remaining === undefined || windowMs === undefined) return undefined;

  let limit = limitOf(header("limit"), entry.unit, remaining);
  let resetMs = resetOf(entry.reset, header("reset"), head.nowMs);
  const periodMs = (countOf(header("renewalperiod")) ?? 0) * 1000;
  if (periodMs > 0 && periodMs <= DAY_MS) {
    windowMs = periodMs;
  } else if (entry.or_day && limit !== undefined && (head.identified || resetMs > 2 * MINUTE_MS)) {
    // The reset of a token bucket is the time that it needs to refill what was used.
    const refillMs = (resetMs * limit) / (limit - remaining);
    if (refillMs >= 10 * HOUR_MS && refillMs <= 48 * HOUR_MS) windowMs = DAY_MS;
  }

  // Where only the reset shows the window, an absurd one leaves the limit's window unknown.
  if (resetMs > 2 * windowMs) [limit, resetMs] = [entry.or_day ? undefined : limit, Number.NaN];
  // Without an end, a faulty header could close a resource for the whole window.
  if (Number.isNaN(resetMs) && windowMs > MINUTE_MS) resetMs = MINUTE_MS;
  return {
    unit: entry.unit,
    windowMs,
    remaining,
    limit,
    resetMs: clamped(resetMs, windowMs),
    boundsShorter: true,
  };
}

/** Azure sends -1 for a limit that it does not track. LiteLLM's counters go below zero. */
function remainingOf(text: string | null): number | undefined {
  return text !== "-1" && /^-\d+$/.test(text ?? "") ? 0 : countOf(text);
}

/** Returns the window of a header, or undefined if it describes a quota that the resource does not stand for. */
function scopedWindow({ scope, window_ms }: Entry, { headers, resource }: Head): number | undefined {
  const name = scope && headers.get(scope.header);
  if (!name || name === scope.default) return window_ms;
  if (!resource.includes(name)) return undefined;
  return Object.hasOwn(scope.window_ms, name) ? scope.window_ms[name] : window_ms;
}

function resetOf(form: string | undefined, text: string | null, nowMs: number): number {
  if (form === "duration") return duration(text);
  if (form === "date") return rfc3339(text) - nowMs;
  return form === "unix" ? seconds(text) - nowMs : Number.NaN;
}

/** Returns the exhausted quotas that the error of a 429 names, as Google's do. */
export function quotasInError(error: unknown): Quota[] {
  const rules = PROVIDERS.violations;
  const delayMs = errorDelay(error);
  return select(error, rules.path).flatMap((violation) => {
    const matches = (each: { contains: string }) => contains(violation, [rules.id], [each.contains]);
    const [unit, windowMs] = [rules.units.find(matches)?.unit, rules.windows.find(matches)?.window_ms];
    if (!unit || !windowMs) return [];
    const limit = limitOf(strings(violation, rules.limit)[0], unit, 0);
    // The delay of a daily quota is that of the next minute, and not of its reset.
    const resetMs = windowMs === MINUTE_MS ? clamped(delayMs, windowMs) : undefined;
    return { unit, windowMs, remaining: 0, limit, resetMs, boundsShorter: false };
  });
}

/** Returns the delay that an error's body asks for, or NaN. */
export function errorDelay(error: unknown): number {
  return duration(strings(error, ERRORS.delay)[0]);
}

/** Returns the tightest quota of each rate limit, by limit name. */
export function observe(
  quotas: Quota[],
  limits: Readonly<Record<string, Limit>>,
): Record<string, Observation> {
  const observed: Record<string, Observation> = {};
  for (const [name, limit] of Object.entries(limits)) {
    const windowMs = limit.kind === "rate" ? (windowOf(limit) ?? Infinity) : Infinity;
    const matches = quotas
      .filter(({ unit }) => UNITS[unit]?.costs.includes(limit.cost ?? "load"))
      .filter((quota) => windowMs === quota.windowMs || (quota.boundsShorter && windowMs < quota.windowMs));
    const [tightest] = matches.toSorted((a, b) => a.remaining - b.remaining);
    if (!tightest) continue;
    const [stated] = matches
      .flatMap((quota) => (quota.windowMs === windowMs && quota.limit) || [])
      .sort((a, b) => a - b);
    observed[name] = {
      remaining: tightest.remaining,
      ...(stated !== undefined && { limit: stated }),
      ...(tightest.resetMs !== undefined && { reset_ms: tightest.resetMs }),
    };
  }
  return observed;
}

function countOf(text: string | null | undefined): number | undefined {
  return /^\d{1,16}$/.test(text ?? "") && Number.isSafeInteger(Number(text)) ? Number(text) : undefined;
}

function limitOf(text: string | null | undefined, unit: string, remaining: number): number | undefined {
  const limit = countOf(text);
  return limit !== undefined && limit >= Math.max(remaining, UNITS[unit]?.limit_min ?? 1) ? limit : undefined;
}

function clamped(resetMs: number, windowMs: number): number | undefined {
  return Number.isNaN(resetMs) ? undefined : Math.min(Math.max(resetMs, RESET_MS_MIN), windowMs);
}
