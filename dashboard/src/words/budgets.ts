// Works out which resources are budgets.
//
// A budget is an ordinary resource, and the API has no list of them. The entries of other resources define
// them: `team` names one budget, and `tenant:{lane}` names every resource that starts with `tenant:`.
// An entry may have several placeholders, each with a fallback: `member:{lane}:{metadata.user=batch}`.

import type { Limit, LimitStats, Resource } from "../api/types.ts";
import { unitsOf } from "./money.ts";
import { textOf } from "./names.ts";

/** One name, or all names with a prefix. */
export interface NameRange {
  start: string;
  isPrefix: boolean;
}

export interface BudgetRange extends NameRange {
  shadow: boolean;
}

/** The lane in which requests without one are queued and recorded. */
export const DEFAULT_LANE = "default";

export interface Placeholder {
  /** `lane` or `metadata.KEY`. */
  field: string;
  fallback: string | undefined;
  /** The text up to the next placeholder. */
  after: string;
}

export function placeholdersOf(entry: string): Placeholder[] {
  return [...entry.matchAll(/\{([^}]*?)(?:=([^=}]*))?\}([^{]*)/g)].map(
    ([, field = "", fallback, after = ""]) => ({ field, fallback, after }),
  );
}

/** Escapes a value that another placeholder follows, as the server does. */
function escaped(value: string, separator: string): string {
  const code = separator.charCodeAt(0).toString(16).toUpperCase();
  return value.replaceAll("%25", "%2525").replaceAll(separator, `%25${code}`);
}

/**
 * Returns the names that an entry can produce, for one lane or else for any. The default lane stands for
 * the requests without one.
 */
export function entryRange(entry: string, lane = ""): NameRange {
  let [start = ""] = entry.split("{");
  const placeholders = placeholdersOf(entry);
  for (const [index, { field, fallback, after }] of placeholders.entries()) {
    if (!lane || field !== "lane") return { start, isPrefix: true };
    const value = lane === DEFAULT_LANE ? (fallback ?? lane) : lane;
    start += (index < placeholders.length - 1 ? escaped(value, after.charAt(0)) : value) + after;
  }
  return { start, isPrefix: entry.includes("{") && placeholders.length === 0 };
}

export function entryText(entry: string): string {
  const { start } = entryRange(entry);
  return textOf(start) + entry.slice(start.length);
}

export function budgetRanges(
  resource: Pick<Resource, "budgets" | "shadow_budgets">,
  lane: string,
): BudgetRange[] {
  const ranges = (entries: string[] | undefined, shadow: boolean) =>
    (entries ?? []).map((entry) => ({ ...entryRange(entry, lane), shadow }));
  return [...ranges(resource.budgets, false), ...ranges(resource.shadow_budgets, true)];
}

export function covers({ start, isPrefix }: NameRange, name: string): boolean {
  return isPrefix ? name.startsWith(start) : name === start;
}

/** Returns true if an entry's first placeholder directly follows a word, as in `tenant{lane}`. */
export function lacksSeparator(entry: string): boolean {
  return /^[^{]*[a-z\d]\{/i.test(entry);
}

/**
 * Returns true if an entry is meant to lead to a name, or to the names of a template. `tenant{lane}` could lead
 * to `tenant:acme`, but only for the lane `:acme`, so it counts as a mistake.
 */
export function leadsTo(entry: string, budget: NameRange): boolean {
  const range = entryRange(entry);
  if (budget.isPrefix && covers(budget, range.start)) return true;
  const startsWithSeparator = /^[:/._-]/.test(budget.start.slice(range.start.length));
  return covers(range, budget.start) && !(lacksSeparator(entry) && startsWithSeparator);
}

/** Returns a predicate for the names that these definitions use as budgets. */
export function budgetMatcher(definitions: Resource[]): (name: string) => boolean {
  const ranges = definitions.flatMap((definition) => budgetRanges(definition, ""));
  const names = new Set(ranges.map(({ start }) => start));
  const prefixes = [...new Set(ranges.filter(({ isPrefix }) => isPrefix).map(({ start }) => start))];
  return (name) => names.has(name) || prefixes.some((prefix) => name.startsWith(prefix));
}

/** Returns true if only shadow entries produce the name. */
export function isShadow(ranges: BudgetRange[], name: string): boolean {
  const own = ranges.filter((range) => covers(range, name));
  return own.length > 0 && own.every((range) => range.shadow);
}

/** Narrows ranges to the names that start with `text`. If there are none, `acme` finds `tenant:acme`. */
function narrow(ranges: NameRange[], text: string): NameRange[] {
  const direct = ranges.flatMap((range) => {
    if (range.start.startsWith(text)) return [range];
    return covers(range, text) ? [{ start: text, isPrefix: true }] : [];
  });
  if (direct.length > 0) return direct;
  return ranges
    .filter((range) => range.isPrefix)
    .map(({ start }) => ({ start: start + text, isPrefix: true }));
}

/** Returns the ranges to list for a search text. They are in name order and do not overlap. */
export function rangesToList(ranges: NameRange[], text: string): NameRange[] {
  const sorted = narrow(ranges, text).sort((a, b) => {
    if (a.start === b.start) return Number(b.isPrefix) - Number(a.isPrefix);
    return a.start < b.start ? -1 : 1;
  });
  const disjoint: NameRange[] = [];
  for (const { start, isPrefix } of sorted) {
    const last = disjoint.at(-1);
    if (!last || !covers(last, start)) disjoint.push({ start, isPrefix });
  }
  return disjoint;
}

/** `12.50 left`, or `0.30 over` for a limit in debt. */
export function remainderWords(name: string, limit: Limit, now: LimitStats): string {
  const debt = now.used - (now.capacity ?? now.quota);
  const format = unitsOf(name, limit);
  return debt > 0 ? `${format(debt)} over` : `${format(now.remaining)} left`;
}
