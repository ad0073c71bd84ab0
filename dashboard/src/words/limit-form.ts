// Converts between a limit and the text of its fields in the editor.

import type { Algorithm, Limit, Period } from "../api/types.ts";
import { exactDuration, parseAmount, parseDuration, parseMoney } from "./input.ts";
import { costOf, isOpen } from "./limits.ts";
import { isSpend, plainMoney } from "./money.ts";
import { OPEN_QUOTA } from "./presets.ts";

/** The longest window that a pace bounds. */
const PACED_WINDOW_MS_MAX = 60_000;

/** The text of each field. Except for `name`, the keys are those of the API. */
export interface LimitTexts {
  name: string;
  quota: string;
  cost: string;
  algorithm: Algorithm;
  window_ms: string;
  burst: string;
  period: Period;
  time_zone: string;
}

export type LimitErrors = Partial<Record<keyof LimitTexts, string | undefined>>;

export interface LimitForm {
  texts: LimitTexts;
  errors: LimitErrors;
  /** The limit that the fields describe. It is meaningful only without errors. */
  limit: Limit;
}

/** The setting `feedback.adaptive` before and after the edit. */
export interface Pacing {
  before: boolean;
  after: boolean;
}

function algorithmOf(limit: Limit): Algorithm {
  return limit.algorithm ?? (limit.period ? "fixed_window" : "sliding_window");
}

/** A name such as `spend_per_month` follows its period, so that it stays true. */
function nameUnder(name: string, limit: Limit, { period, algorithm }: Partial<LimitTexts>): string {
  if (!period || (algorithm ?? algorithmOf(limit)) !== "fixed_window") return name;
  return name.replace(new RegExp(`(?<=^|_)per_${limit.period}(?=$|_)`), `per_${period}`);
}

/** An open quota, and a burst that equals the quota, are empty fields. */
function textsOf(key: string, limit: Limit, typed: Partial<LimitTexts>, adaptive: boolean): LimitTexts {
  const name = typed.name ?? nameUnder(key, limit, typed);
  // The name decides the unit, and a new name must not change the amount.
  const amount = isSpend(name.trim(), limit) ? plainMoney : String;
  return {
    name,
    quota: isOpen(limit, adaptive) ? "" : amount(limit.quota),
    cost: costOf(limit),
    algorithm: algorithmOf(limit),
    window_ms: limit.window_ms == null ? "" : exactDuration(limit.window_ms),
    burst: limit.burst == null || limit.burst === limit.quota ? "" : amount(limit.burst),
    period: limit.period ?? "day",
    time_zone: limit.time_zone ?? "UTC",
    ...typed,
  };
}

/** Applies the typed fields to the limit `key`. The fields of other algorithms are dropped. */
export function readLimit(key: string, old: Limit, typed: Partial<LimitTexts>, pacing: Pacing): LimitForm {
  const texts = textsOf(key, old, typed, pacing.before);
  const parse = isSpend(texts.name.trim(), texts) ? parseMoney : parseAmount;
  const isOpened = pacing.after && old.kind === "rate" && texts.quota.trim() === "";
  const quota = isOpened ? { value: Math.max(old.quota, OPEN_QUOTA) } : parse(texts.quota);
  const { window_ms: _window, burst: _burst, period: _period, time_zone: _zone, ...kept } = old;
  const limit: Limit = { ...kept, quota: quota.value ?? old.quota };
  const errors: LimitErrors = { quota: quota.error };
  const form = { texts, errors, limit };

  if (texts.name.trim() === "") errors.name = "Enter a name.";
  if (texts.cost.trim() === "") errors.cost = "Enter one, load, or the name of a dimension.";
  else if (texts.cost.trim() !== costOf(old)) limit.cost = texts.cost.trim();
  if (old.kind === "concurrency") return form;

  if (texts.algorithm !== algorithmOf(old)) limit.algorithm = texts.algorithm;
  if (texts.algorithm === "fixed_window") {
    limit.period = texts.period;
    const zone = texts.time_zone.trim() || "UTC";
    if (old.time_zone || zone !== "UTC") limit.time_zone = zone;
  } else {
    const window = parseDuration(texts.window_ms);
    limit.window_ms = window.value ?? null;
    errors.window_ms = window.value === 0 ? "The minimum is 1 ms." : window.error;
  }

  if (texts.algorithm !== "token_bucket") {
    delete limit.overdraft;
  } else if (texts.burst.trim() !== "") {
    const burst = parse(texts.burst);
    limit.burst = burst.value ?? null;
    errors.burst = burst.error;
  } else if (old.burst === old.quota) {
    limit.burst = limit.quota;
    // Such a bucket keeps its quota only under a pace. The mark lets the server choose a safe form.
    if (pacing.before && !pacing.after && (limit.window_ms ?? 0) <= PACED_WINDOW_MS_MAX)
      limit.preset_burst = limit.burst;
  }
  return form;
}

/** Returns the merge patch from one limit to another. */
export function limitPatch(old: Limit | undefined, next: Limit): Record<string, unknown> {
  if (!old) return { ...next };
  const keys = Object.keys({ ...old, ...next }) as (keyof Limit)[];
  const changed = keys.filter((key) => (old[key] ?? null) !== (next[key] ?? null));
  // The server reads the mark only together with the bucket.
  if (next.preset_burst) changed.push("algorithm", "burst");
  return Object.fromEntries(changed.map((key) => [key, next[key] ?? null]));
}
