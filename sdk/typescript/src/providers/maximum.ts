/**
 * Reserves a request's `max_tokens` against a small cap that the user has set for an hour or a day.
 *
 * Sixty concurrent requests fit a cap of 20,000 tokens at an estimate of 200 each, and may then
 * generate 2,000 each. No provider enforces such a cap, so only a reservation can keep it.
 */

import { OPEN_QUOTA } from "../data.generated.js";
import { windowOf } from "../durations.js";
import type { Load, Resource } from "../types.js";
import { capped, capsOfLimits, type Tokens } from "./caps.js";
import { MINUTE_MS } from "./times.js";

/** One request reserves at most the quota divided by this, so that it does not block the others. */
const QUOTA_PARTS = 10;

/** A cap that holds this many maxima needs no reservation: a request in flight can exceed it by only 0.2 %. */
const MAXIMA_MAX = 500;

const OUTPUT_COSTS = ["load", "output", "output_tokens"];

const estimates = new WeakMap<object, Tokens>();

/** Returns the estimate behind a load that `reserve` has raised, and undefined for any other load. */
export function estimateBehind(load: Load | undefined): Tokens | undefined {
  return typeof load === "object" ? estimates.get(load) : undefined;
}

/** Returns the smallest quota that counts output tokens over more than a minute, and is not open. */
export function longTokenQuota({ limits, feedback }: Resource): number | undefined {
  const quotas = Object.values(limits)
    .filter((limit) => (windowOf(limit) ?? 0) > MINUTE_MS)
    .filter(({ cost = "load" }) => OUTPUT_COSTS.includes(cost))
    .map(({ quota }) => quota)
    .filter((quota) => !feedback?.adaptive || quota < OPEN_QUOTA);
  return quotas.length > 0 ? Math.min(...quotas) : undefined;
}

/** Returns the long quota, if concurrent requests with this maximum could exceed it noticeably. */
export function smallCap(view: Resource, maximum: number): number | undefined {
  const quota = longTokenQuota(view);
  return quota !== undefined && quota < MAXIMA_MAX * maximum ? quota : undefined;
}

/** Raises the output of an estimate towards `maximum`, if a resource that may grant it has such a cap. */
export function reserve({ input, output }: Tokens, maximum: number, views: readonly Resource[]): Tokens {
  const quotas = views.map((view) => (view.feedback?.adaptive ? 0 : (smallCap(view, maximum) ?? 0)));
  if (!quotas.some(Boolean)) return { input, output };
  // The other limits must not be blocked either, or keep what is not used.
  const bounds = views
    .flatMap(({ limits }) => Object.values(limits))
    .filter(({ cost = "load" }) => OUTPUT_COSTS.includes(cost))
    .map((limit) => (limit.kind === "rate" && (limit.true_up ?? "both") !== "both" ? 0 : limit.quota));
  const wanted = Math.min(maximum, Math.floor(Math.min(Math.max(0, ...quotas), ...bounds) / QUOTA_PARTS));
  const fitting = views.map(({ limits }) => capped({ input, output: wanted }, capsOfLimits(limits)).output);
  const load = { input, output: Math.max(output, Math.min(wanted, ...fitting)) };
  if (load.output > output) estimates.set(load, { input, output });
  return load;
}
