// The state of the editor, and the merge patch that it describes.
//
// The editor keeps only what the user has typed, by the path of each field, such as `limits.rpm.quota`. All
// other fields show the definition that it started from. The patch thus has only the changed fields: the
// others stay inherited, and the same edits can be laid over a newer version.

import type { Grants, Limit, Resource } from "../api/types.ts";
import { entryText } from "./budgets.ts";
import { hasEntries } from "./format.ts";
import { exactDuration, type Parsed, parseDuration, parsePrice } from "./input.ts";
import { type LimitForm, limitPatch, readLimit } from "./limit-form.ts";
import { plainMoney } from "./money.ts";
import { nameOf } from "./names.ts";

/** A stored definition, or the starting point of a new one. */
export type Settings = Pick<Resource, "limits"> &
  Partial<Omit<Resource, "limits" | "queue">> & { queue?: Partial<Resource["queue"]> };

export interface Edits {
  /** The typed text by path. */
  texts: ReadonlyMap<string, string>;
  added: Record<string, Limit>;
  removed: string[];
  /** The paths to inherit again. */
  follow: string[];
}

export const NO_EDITS: Edits = { texts: new Map(), added: {}, removed: [], follow: [] };

export type Patch = Record<string, unknown>;

export interface Form {
  /** The text of each field outside the limits, by path. */
  texts: Map<string, string>;
  errors: Map<string, string>;
  /** The limits, by the names that they started with. */
  limits: Map<string, LimitForm>;
  /** Null if a field is invalid. */
  patch: Patch | null;
}

interface Setting {
  text: (start: Settings) => string;
  parse: (text: string) => Parsed<unknown>;
}

function toggle(isOn: (start: Settings) => boolean | undefined): Setting {
  return { text: (start) => (isOn(start) ? "on" : "off"), parse: (text) => ({ value: text === "on" }) };
}

function parseEntries(text: string): Parsed<string[]> {
  const entries = text.split(",").flatMap((entry) => entry.trim() || []);
  const pattern = entries.find((entry) => entry.endsWith("*"));
  if (pattern) return { error: `To charge each lane's own budget, enter ${pattern.slice(0, -1)}{lane}.` };
  return { value: entries.map((entry) => entry.replace(/^[^{]*/, nameOf)) };
}

function entries(list: "budgets" | "shadow_budgets"): Setting {
  const shown = (entry: string) => (entryText(entry).includes(",") ? entry : entryText(entry));
  return { text: (start) => (start[list] ?? []).map(shown).join(", "), parse: parseEntries };
}

function parseDays(text: string): Parsed {
  return /^\d{1,9}$/.test(text) ? { value: Number(text) } : { error: "Enter a number of days, or 0." };
}

/** An empty field is `null`, which sets the default or removes a price. */
function optional(parse: Setting["parse"]): Setting["parse"] {
  return (text) => (text.trim() ? parse(text.trim()) : { value: null });
}

const SETTINGS: Record<string, Setting> = {
  budgets: entries("budgets"),
  shadow_budgets: entries("shadow_budgets"),
  usage_days: { text: (start) => String(start.usage_days ?? ""), parse: optional(parseDays) },
  "queue.max_wait_ms": {
    text: ({ queue, uncapped_waits }) =>
      uncapped_waits || queue?.max_wait_ms === undefined ? "" : exactDuration(queue.max_wait_ms),
    parse: optional(parseDuration),
  },
  "feedback.adaptive": toggle((start) => start.feedback?.adaptive),
  grants: { text: (start): Grants => start.grants ?? "committed", parse: (value) => ({ value }) },
  regional_copies: toggle((start) => start.regional_copies),
};

/** The prices that always have a field, with their labels. */
export const PRICES = new Map([
  ["input", "Input price"],
  ["output", "Output price"],
  ["cache_read", "Cached input price"],
  ["one", "Price per million requests"],
]);

/** Returns the entries whose path lies under `parent`, by the rest of the path. */
export function under(texts: ReadonlyMap<string, string>, parent: string): [string, string][] {
  const inner = [...texts].filter(([path]) => path.startsWith(`${parent}.`));
  return inner.map(([path, text]) => [path.slice(parent.length + 1), text]);
}

function priceSettings(start: Settings, edits: Edits): [string, Setting][] {
  const prices = new Map(Object.entries(start.prices ?? {}));
  const keys = [...PRICES.keys(), ...prices.keys(), ...under(edits.texts, "prices").map(([key]) => key)];
  return [...new Set(keys)].map((key) => {
    const price = prices.get(key);
    const text = () => (price === undefined ? "" : plainMoney(price));
    return [`prices.${key}`, { text, parse: optional(parsePrice) }];
  });
}

function setPath(patch: Patch, path: string, value: unknown): void {
  const [outer = "", ...inner] = path.split(".");
  patch[outer] = inner.length ? { ...(patch[outer] as Patch | undefined), [inner.join(".")]: value } : value;
}

function readSettings(start: Settings, edits: Edits, form: Form, patch: Patch): void {
  for (const [path, setting] of [...Object.entries(SETTINGS), ...priceSettings(start, edits)]) {
    const old = setting.text(start);
    const text = edits.texts.get(path) ?? old;
    form.texts.set(path, text);
    const { value, error } = setting.parse(text);
    // With a new input price, the server wants each inherited price for cached tokens confirmed.
    const isConfirmed = path.startsWith("prices.cache_") && edits.texts.has(path) && "prices" in patch;
    if (error !== undefined) form.errors.set(path, error);
    else if (isConfirmed || JSON.stringify(value) !== JSON.stringify(setting.parse(old).value))
      setPath(patch, path, value);
  }

  // A request has a load of 1 by default, which needs a price too.
  const priced = under(form.texts, "prices").flatMap(([key, text]) => (text.trim() ? key : []));
  if (priced.join() === "one" && !hasEntries(start.prices)) setPath(patch, "prices.load", 0);

  // Entries that are only added leave the others inherited.
  for (const list of ["budgets", "shadow_budgets"] as const) {
    const [old, next] = [start[list] ?? [], patch[list] as string[] | undefined];
    if (!next || old.length === 0 || !old.every((entry) => next.includes(entry))) continue;
    delete patch[list];
    patch[`add_${list}`] = next.filter((entry) => !old.includes(entry));
  }
}

function readLimits(start: Settings, edits: Edits, form: Form, patch: Patch): void {
  const pacing = {
    before: start.feedback?.adaptive === true,
    after: form.texts.get("feedback.adaptive") === "on",
  };
  const old = new Map(Object.entries(start.limits));
  const next = new Map<string, Limit>();
  for (const [key, limit] of [...old, ...Object.entries(edits.added).filter(([key]) => !old.has(key))]) {
    if (edits.removed.includes(key)) continue;
    const row = readLimit(key, limit, Object.fromEntries(under(edits.texts, `limits.${key}`)), pacing);
    const name = row.texts.name.trim();
    if (next.has(name)) row.errors.name = "Another limit has this name.";
    next.set(name, row.limit);
    form.limits.set(key, row);
    for (const [field, error] of Object.entries(row.errors))
      if (error) form.errors.set(`limits.${key}.${field}`, error);
  }
  if (next.size === 0) form.errors.set("limits", "Add at least one limit.");

  for (const name of old.keys()) if (!next.has(name)) setPath(patch, `limits.${name}`, null);
  for (const [name, limit] of next) {
    const change = limitPatch(old.get(name), limit);
    if (hasEntries(change)) setPath(patch, `limits.${name}`, change);
  }
}

/** Lays the edits over a definition. */
export function readForm(start: Settings, edits: Edits): Form {
  const form: Form = { texts: new Map(), errors: new Map(), limits: new Map(), patch: null };
  const patch: Patch = {};
  readSettings(start, edits, form, patch);
  readLimits(start, edits, form, patch);
  return { ...form, patch: form.errors.size === 0 ? patch : null };
}

function isObject(value: unknown): value is Patch {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns true if any part of a merge patch is `null`. */
export function hasNull(patch: unknown): boolean {
  return patch === null || (isObject(patch) && Object.values(patch).some(hasNull));
}

function leafPaths(patch: Patch): string[] {
  return Object.entries(patch).flatMap(([key, value]) =>
    isObject(value) ? leafPaths(value).map((rest) => `${key}.${rest}`) : key,
  );
}

/** Returns true if saving would set a field. Typing its old value again does not. */
export function isChanged({ patch }: Form, edits: Edits, path: string): boolean {
  if (!edits.texts.has(path)) return false;
  return !patch || leafPaths(patch).some((leaf) => leaf === path || leaf === `add_${path}`);
}

/** Applies a JSON merge patch. */
export function merged(target: object, patch: Patch): Patch {
  const result = new Map<string, unknown>(Object.entries(target));
  for (const [key, value] of Object.entries(patch)) {
    const old = result.get(key);
    if (value === null) result.delete(key);
    else result.set(key, isObject(value) ? merged(isObject(old) ? old : {}, value) : value);
  }
  return Object.fromEntries(result);
}

export function withText(edits: Edits, path: string, text: string): Edits {
  return { ...edits, texts: new Map(edits.texts).set(path, text) };
}

/** Adds a limit, under a name that no other limit of the editor has had. */
export function withLimit(start: Settings, edits: Edits, name: string, limit: Limit): Edits {
  const taken = [...Object.keys(start.limits), ...Object.keys(edits.added)];
  return { ...edits, added: { ...edits.added, [freeName(name, taken)]: limit } };
}

export function freeName(name: string, taken: string[]): string {
  let free = name;
  for (let number = 2; taken.includes(free); number++) free = `${name}_${number}`;
  return free;
}
