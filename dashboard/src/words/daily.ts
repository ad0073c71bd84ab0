// Sums rows of daily usage for the table and the chart. One row can reach 2^53, so sums are big integers.

import type { DailyUsage } from "../api/types.ts";
import { type DayRange, daysOf } from "./days.ts";
import { count } from "./format.ts";
import { money } from "./money.ts";
import { textOf } from "./names.ts";
import type { Grouping, Measure } from "./usage-query.ts";

/** The resource and lane of usage that the server had no row left for. It is not a valid name. */
export const OVERFLOW = "(other)";
/** The longest retention, plus today. */
const CHART_DAYS_MAX = 401;
/** Lanes or resources that have their own color in the chart. */
const LAYERS_MAX = 4;
const DIMENSIONS_SHOWN = 4;

export interface Sum {
  leases: bigint;
  estimated: bigint;
  used: bigint;
  /** Null if no row had prices. */
  spend: bigint | null;
  /** Null if it is unknown for any row. */
  estimatedSpend: bigint | null;
}

export interface Group extends Sum {
  key: string;
  rows: [DailyUsage, ...DailyUsage[]];
}

export function sumOf(rows: DailyUsage[]): Sum {
  const sum: Sum = { leases: 0n, estimated: 0n, used: 0n, spend: null, estimatedSpend: 0n };
  for (const row of rows) {
    sum.leases += BigInt(row.leases);
    sum.estimated += BigInt(row.estimated);
    sum.used += BigInt(row.used);
    if (row.spend == null) continue;
    sum.spend = (sum.spend ?? 0n) + BigInt(row.spend);
    if (row.estimated_spend == null) sum.estimatedSpend = null;
    else if (sum.estimatedSpend !== null) sum.estimatedSpend += BigInt(row.estimated_spend);
  }
  return sum;
}

export function estimateWords(
  { spend, estimatedSpend }: Sum,
  format: (amount: bigint | null) => string = money,
): string {
  if (spend === null) return format(null);
  return estimatedSpend === null ? "unknown" : format(estimatedSpend);
}

/** Sums the rows that have the same key, in the order of the keys. */
export function sumBy(rows: DailyUsage[], keyOf: (row: DailyUsage) => string): Group[] {
  const members = new Map<string, Group["rows"]>();
  for (const row of rows) {
    const key = keyOf(row);
    const known = members.get(key);
    if (known) known.push(row);
    else members.set(key, [row]);
  }
  const groups = Array.from(members, ([key, own]) => ({ key, rows: own, ...sumOf(own) }));
  return groups.sort((a, b) => (a.key < b.key ? -1 : 1));
}

/** Returns the groups with the largest `measure` first, or days with the latest first. */
export function groupRows(rows: DailyUsage[], by: Grouping, measure: Measure): Group[] {
  const groups = sumBy(rows, (row) => (by === "both" ? `${row.lane} ${row.resource}` : row[by]));
  if (by === "day") return groups.reverse();
  return groups.sort((a, b) => Number((b[measure] ?? -1n) - (a[measure] ?? -1n)));
}

/** Sums the units of each dimension, used or billed. */
export function unitSums(rows: DailyUsage[], field: "dimensions" | "billed"): Map<string, bigint> {
  const sums = new Map<string, bigint>();
  for (const row of rows) {
    for (const [name, units] of Object.entries(row[field] ?? {})) {
      sums.set(name, (sums.get(name) ?? 0n) + BigInt(units));
    }
  }
  return sums;
}

/** `input 9,000, output 300`: the largest dimensions of the rows. */
export function dimensionWords(rows: DailyUsage[]): string {
  const sums = unitSums(rows, "dimensions");
  const largest = [...sums].sort(([, a], [, b]) => Number(b - a)).slice(0, DIMENSIONS_SHOWN);
  const parts = largest.map(([name, units]) => `${name} ${count(units)}`);
  if (sums.size > largest.length) parts.push(`${count(sums.size - largest.length)} more`);
  return parts.join(", ");
}

/** `cache_read, searches`: the dimensions that the rows have billed without their own price. */
export function unpricedWords(rows: DailyUsage[], separator = ", "): string {
  return [...new Set(rows.flatMap((row) => row.unpriced ?? []))].sort().join(separator);
}

export interface Layer {
  label: string;
  /** One value for each day of the chart. */
  values: bigint[];
  total: bigint | null;
}

/** Returns the days of the chart. A range that is too long shrinks to the days that have usage. */
export function chartDays(rows: DailyUsage[], range: DayRange): string[] {
  const used = [...new Set(rows.map((row) => row.day))].sort();
  const span = { from: used[0] ?? range.to, to: used.at(-1) ?? range.to };
  return daysOf(range, CHART_DAYS_MAX) ?? daysOf(span, CHART_DAYS_MAX) ?? used;
}

/** Returns a layer for each of the largest lanes or resources, and one for all the others. */
export function chartLayers(
  rows: DailyUsage[],
  days: string[],
  by: "lane" | "resource",
  measure: Measure,
): Layer[] {
  const layer = (label: string, own: DailyUsage[]): Layer => {
    const byDay = new Map(groupRows(own, "day", measure).map((day) => [day.key, day[measure]]));
    return { label, values: days.map((day) => byDay.get(day) ?? 0n), total: sumOf(own)[measure] };
  };
  const groups = groupRows(rows, by, measure);
  const others = groups.length > LAYERS_MAX + 1 ? groups.splice(LAYERS_MAX) : [];
  const layers = groups.map((group) => layer(textOf(group.key), group.rows));
  const rest = others.flatMap((group) => group.rows);
  return rest.length > 0 ? [...layers, layer(`${count(others.length)} more ${by}s`, rest)] : layers;
}
