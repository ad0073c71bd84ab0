/** Requests that are paid for although their load does not show it, such as speech or a new batch. */

import type { Body } from "./body.js";
import { select, strings } from "./paths.js";
import { BILLING, ESTIMATE } from "./profile.js";

export interface WorkRule {
  paths: string[];
  /** A part of the model's name. */
  model?: string;
  priced_by: string[];
  unit?: string;
}

export interface PaidWork {
  /** The prices of which one must exist. No price covers work with an empty list. */
  pricedBy: readonly string[];
  /** The dimension that is billed unless the response has tokens. */
  unit?: string | undefined;
  /** The amount of that unit, if the request shows it. */
  amount?: number | undefined;
  /** The amount to assume if the response does not show it either. */
  guess?: number | undefined;
}

export const WORK_RULES: readonly WorkRule[] = BILLING.work;

/** Returns the work of the first rule that applies to the model. */
export function workOf(rules: readonly WorkRule[], model = "", body: Body): PaidWork | undefined {
  const rule = rules.find((each) => model.includes(each.model ?? ""));
  if (!rule) return undefined;
  const { priced_by: pricedBy, unit } = rule;
  if (unit === "characters")
    return { pricedBy, unit, amount: codePoints(strings(body.json, BILLING.characters)[0]) };
  if (unit !== "seconds") return { pricedBy };
  const bytes = body.bytes || body.formBytes;
  const { bytes_per_second: rate, default: usual } = BILLING.seconds;
  return { pricedBy, unit, guess: bytes ? Math.ceil(bytes / rate) : usual };
}

/** Returns the duration of the audio that a response reports. */
export function secondsIn(body: unknown): number | undefined {
  const seconds = select(body, ...BILLING.seconds.paths).find(
    (each): each is number => typeof each === "number" && each >= 0 && each <= ESTIMATE.sample_max,
  );
  return seconds && Math.ceil(seconds);
}

function codePoints(text = ""): number {
  let count = 0;
  for (const _ of text) count++;
  return count;
}
