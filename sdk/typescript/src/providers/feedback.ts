/** Translation of a provider's status, headers and error body into feedback. */

import { windowOf } from "../durations.js";
import type { Feedback, Limit } from "../types.js";
import { type LimitFilter, type Provider, strings } from "./profile.js";

const DELAY_MS_MAX = 86_400_000;

export type Limits = Readonly<Record<string, Pick<Limit, "kind" | "cost" | "window_ms" | "period">>>;
type Observed = Record<string, { remaining: number }>;

/** Maps the rate-limit headers to the resource's limits. */
export function observe(provider: Provider, headers: Headers, limits: Limits): Observed {
  const observed: Observed = {};
  for (const header of provider.headers) {
    const text = headers.get(header.name) ?? "";
    if (!/^\d+$/.test(text) || !Number.isSafeInteger(Number(text))) continue;
    for (const name of matching(limits, header, (windowMs) => windowMs <= header.window_ms)) {
      observed[name] = { remaining: Number(text) };
    }
  }
  return observed;
}

/** Classifies an error response, or an error event in a stream with the status 200. */
export function classify(
  provider: Provider,
  { status, headers }: { status: number; headers: Headers },
  json: unknown,
  limits: Limits,
  nowMs = Date.now(),
): Feedback {
  const rule = provider.rejections.find(
    ({ status: statuses, header, equals, path, contains = [] }) =>
      statuses.includes(status) &&
      (!header || (equals === undefined ? headers.has(header) : headers.get(header) === equals)) &&
      (!path || strings(json, path).some((text) => contains.some((part) => text.includes(part)))),
  );
  if (rule?.outcome === "throttled") {
    return { outcome: "throttled", retryAfterMs: delay(provider, headers, json, nowMs) };
  }
  const filter = rule?.exhausts;
  if (!filter) return { outcome: "failed" };
  const names = matching(limits, filter, (windowMs) => windowMs >= filter.window_ms);
  return { outcome: "failed", observed: Object.fromEntries(names.map((name) => [name, { remaining: 0 }])) };
}

function matching(limits: Limits, { costs }: LimitFilter, fits: (windowMs: number) => boolean): string[] {
  return Object.entries(limits)
    .filter(([, limit]) => limit.kind === "rate" && costs.includes(limit.cost ?? "load"))
    .filter(([, limit]) => fits(windowOf(limit) ?? Number.NaN))
    .map(([name]) => name);
}

function delay(provider: Provider, headers: Headers, json: unknown, nowMs: number): number | undefined {
  const retryAfter = headers.get("retry-after") ?? "";
  const inBody = provider.retry_delay_path ? strings(json, provider.retry_delay_path) : [];
  const ms = [
    decimal(headers.get("retry-after-ms"), 0),
    decimal(retryAfter, 3),
    // `Date.parse` alone would accept almost any text that contains a number.
    /^[A-Z][a-z]+, .+ GMT$/.test(retryAfter) ? Date.parse(retryAfter) - nowMs : Number.NaN,
    ...inBody.map((text) => decimal(text.endsWith("s") ? text.slice(0, -1) : "", 3)),
    decimal(provider.reset_header ? headers.get(provider.reset_header) : "", 3) - nowMs,
  ].find((each) => !Number.isNaN(each));
  return ms === undefined ? undefined : Math.min(Math.max(Math.ceil(ms), 0), DELAY_MS_MAX);
}

/** Parses digits with an optional fraction and scales them by a power of ten, or returns NaN. */
function decimal(text: string | null, exponent: number): number {
  return /^\d+(\.\d+)?$/.test(text ?? "") ? Number(`${text}e${exponent}`) : Number.NaN;
}
