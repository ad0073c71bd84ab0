// Turns the fields of "Change a lane" into a merge patch and a preview.

import type { Lane, Resource } from "../api/types.ts";
import { count } from "./format.ts";
import { type Parsed, parseAmount, parseMoney } from "./input.ts";
import { prefixOf, sourceOf } from "./lanes.ts";
import { isSpend, unitsOf } from "./money.ts";
import { nameOf, textOf } from "./names.ts";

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
  /** The line of the preview, if the value has changed. */
  line: string | undefined;
}

export interface LaneChange {
  weight: LaneField;
  amounts: (LaneField & { limit: string; part: Part })[];
  lines: string[];
  /** Null if nothing has changed, or a field is invalid. */
  patch: object | null;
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
  const line = error || value === old ? undefined : `${label}: from ${count(old)} to ${count(value)}.`;
  return { label, text, isMoney: false, value, error, line };
}

function amountFields(resource: Resource, lane: Lane | undefined, part: Part, edits: LaneEdits) {
  const current = new Map(Object.entries(lane?.[part] ?? {}));
  return Object.entries(resource.limits).map(([limit, spec]) => {
    const label = `${PARTS[part]} of ${limit}`;
    const [old, isMoney] = [current.get(limit), isSpend(limit, spec)];
    const words = (units: number | undefined) => (units === undefined ? "none" : unitsOf(limit, spec)(units));
    const text = edits.get(label) ?? (old === undefined ? "" : words(old).replaceAll(",", ""));
    const parsed = text.trim() ? (isMoney ? parseMoney : parseAmount)(text) : undefined;
    const [value, error] = [parsed?.value, parsed?.error];
    const line = error || value === old ? undefined : `${label}: from ${words(old)} to ${words(value)}.`;
    return { label, text, isMoney, value, error, line, limit, part };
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
  const lines = fields.flatMap(({ line }) => line ?? []);
  if (!name || lines.length === 0 || fields.some(({ error }) => error)) {
    return { weight, amounts, lines, patch: null };
  }
  const settings: { weight?: number | undefined } & { [part in Part]?: object } = {};
  if (weight.line) settings.weight = weight.value;
  for (const { part, limit, value } of amounts.filter(({ line }) => line)) {
    settings[part] = { ...settings[part], [limit]: value ?? null };
  }
  return { weight, amounts, lines, patch: { lanes: { [name]: settings } } };
}

/** Returns the patch that removes a lane's own settings, and describes the settings that then apply. */
export function laneRemoval(resource: Resource, name: string): Pick<LaneChange, "lines" | "patch"> {
  const others = new Map(Object.entries(resource.lanes ?? {}));
  if (!others.delete(name)) return { lines: [], patch: null };
  const source = sourceOf(others, name);
  const next = others.has(source)
    ? `follows the settings of ${textOf(source)}`
    : "has the weight 1, and no ceiling or reserve";
  return { lines: [`${textOf(name)} then ${next}.`], patch: { lanes: { [name]: null } } };
}
