// Works out which resources are budgets.
//
// A budget is an ordinary resource, and the API has no list of them. The entries of other resources define
// them: `team` names one budget, and `tenant:{lane}` names every resource that starts with `tenant:`.

import type { Limit, LimitStats, Resource } from "../api/types.ts";
import { count } from "./format.ts";
import { isSpend, roundedMoney } from "./money.ts";
import { textOf } from "./names.ts";

/** One name, or all names with a prefix. */
export interface NameRange {
  start: string;
  isPrefix: boolean;
}

export interface BudgetRange extends NameRange {
  shadow: boolean;
}

/** Returns the names that an entry can produce, for one lane or else for any. */
export function entryRange(entry: string, lane = ""): NameRange {
  const [start = "", placeholder] = entry.split("{");
  if (lane && placeholder === "lane}") return { start: start + lane, isPrefix: false };
  return { start, isPrefix: placeholder !== undefined };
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
  const format = isSpend(name, limit) ? roundedMoney : count;
  return debt > 0 ? `${format(debt)} over` : `${format(now.remaining)} left`;
}
