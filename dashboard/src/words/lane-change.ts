// Turns the fields of "Change a lane" into a merge patch.

import type { Lane, Resource } from "../api/types.ts";
import type { Patch } from "./form.ts";
import { count } from "./format.ts";
import { type Parsed, parseAmount, parseMoney } from "./input.ts";
import { prefixOf, sourceOf } from "./lanes.ts";
import { isSpend, plainMoney } from "./money.ts";
import { nameOf } from "./names.ts";

const WEIGHT_MAX = 1_000;
const PARTS = { max: "Ceiling", reserve: "Reserve" } as const;
type Part = keyof typeof PARTS;

/** The typed text of each edited field, by its label. */
export type LaneEdits = ReadonlyMap<string, string>;

export interface LaneField {
  label: string;
  text: string;
  isMoney: boolean;
  /** The new value. Undefined if the field is empty or invalid. */
  value: number | undefined;
  error: string | undefined;
  isChanged: boolean;
}

export interface LaneChange {
  weight: LaneField;
  amounts: (LaneField & { limit: string; part: Part })[];
  /** Null if a field is invalid. */
  patch: Patch | null;
}

/** Returns the lane or prefix that typed text stands for. */
export function laneNameOf(text: string): string {
  const prefix = prefixOf(text.trim());
  return prefix === null ? nameOf(text.trim()) : `${nameOf(prefix)}*`;
}

function parseWeight(text: string): Parsed {
  const { value } = parseAmount(text);
  if (value && value <= WEIGHT_MAX) return { value };
  return { error: `Enter a whole number from 1 to ${count(WEIGHT_MAX)}.` };
}

function weightField(old: number, edits: LaneEdits): LaneField {
  const label = "Weight";
  const text = edits.get(label) ?? String(old);
  const { value, error } = parseWeight(text);
  return { label, text, isMoney: false, value, error, isChanged: value !== old };
}

function amountFields(resource: Resource, lane: Lane | undefined, part: Part, edits: LaneEdits) {
  const current = new Map(Object.entries(lane?.[part] ?? {}));
  return Object.entries(resource.limits).map(([limit, spec]) => {
    const label = `${PARTS[part]} of ${limit}`;
    const [old, isMoney] = [current.get(limit), isSpend(limit, spec)];
    const text = edits.get(label) ?? (old === undefined ? "" : (isMoney ? plainMoney : String)(old));
    const parsed = text.trim() ? (isMoney ? parseMoney : parseAmount)(text) : undefined;
    const [value, error] = [parsed?.value, parsed?.error];
    return { label, text, isMoney, value, error, isChanged: value !== old, limit, part };
  });
}

/** Applies the edits to the settings in effect for a lane. The patch omits the rest, which stays inherited. */
export function laneChange(resource: Resource, name: string, edits: LaneEdits): LaneChange {
  const configured = new Map(Object.entries(resource.lanes ?? {}));
  const lane = configured.get(sourceOf(configured, name));
  const parts: Part[] = prefixOf(name) === null ? ["max", "reserve"] : ["max"];
  const weight = weightField(lane?.weight ?? 1, edits);
  const amounts = parts.flatMap((part) => amountFields(resource, lane, part, edits));

  const fields = [weight, ...amounts];
  if (fields.some(({ error }) => error)) return { weight, amounts, patch: null };
  if (!name || !fields.some(({ isChanged }) => isChanged)) return { weight, amounts, patch: {} };
  const settings: { weight?: number | undefined } & { [part in Part]?: object } = {};
  if (weight.isChanged) settings.weight = weight.value;
  for (const { part, limit, value } of amounts.filter(({ isChanged }) => isChanged)) {
    settings[part] = { ...settings[part], [limit]: value ?? null };
  }
  return { weight, amounts, patch: { lanes: { [name]: settings } } };
}
