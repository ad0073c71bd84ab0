// Formats rows of usage as `ratequeue usage --csv` does. A browser test compares the bytes of the two.

import type { DailyUsage } from "../api/types.ts";
import { estimateWords, sumBy, unitSums, unpricedWords } from "./daily.ts";
import { MILLION } from "./money.ts";

/** A column that identifies a row, as in `--by`. */
export type KeyColumn = "resource" | "lane" | "day";

/** The most dimensions that get a column. Clients choose their names. */
const DIMENSION_COLUMNS_MAX = 64;

function amount(millionths: bigint | null): string {
  if (millionths === null) return "";
  return `${millionths / MILLION}.${String(millionths % MILLION).padStart(6, "0")}`;
}

/** Returns the largest dimensions in name order. */
function columnsOf(sums: Map<string, bigint>): string[] {
  const bySize = [...sums].sort(([a, x], [b, y]) => Number(y - x) || (a < b ? -1 : 1));
  return bySize
    .slice(0, DIMENSION_COLUMNS_MAX)
    .map(([name]) => name)
    .sort();
}

/** Names stay percent-encoded, so they need no quotes. An apostrophe keeps one from becoming a formula. */
function line(cells: (string | bigint)[]): string {
  return `${cells.map((cell) => String(cell).replace(/^[=+@-]/, "'$&")).join(",")}\n`;
}

export function usageCsv(rows: DailyUsage[], by: KeyColumn[]): string {
  const [used, billed] = [columnsOf(unitSums(rows, "dimensions")), columnsOf(unitSums(rows, "billed"))];
  const hasUnpriced = unpricedWords(rows) !== "";
  const titles = [
    ...by,
    ...["leases", "estimated", "used", "spend"],
    ...used.map((name) => `used_${name}`),
    "estimated_spend",
    ...billed.map((name) => `billed_${name}`),
    ...(hasUnpriced ? ["unpriced"] : []),
  ];
  const units = (names: string[], sums: Map<string, bigint>) => names.map((name) => sums.get(name) ?? 0n);
  // A space sorts before every character of a name, so the rows are in the order of their columns.
  const lines = sumBy(rows, (row) => by.map((column) => row[column]).join(" ")).map((group) => [
    ...by.map((column) => group.rows[0][column]),
    ...[group.leases, group.estimated, group.used, amount(group.spend)],
    ...units(used, unitSums(group.rows, "dimensions")),
    estimateWords(group, amount),
    ...units(billed, unitSums(group.rows, "billed")),
    ...(hasUnpriced ? [unpricedWords(group.rows, " ")] : []),
  ]);
  return [titles, ...lines].map(line).join("");
}

/** Returns true for a name such as `0042`, `3/4` or `1e5`, but not for a short plain integer. */
function isMisread(name: string): boolean {
  return /^\d[\d./:eE-]*$/.test(name) && String(Number(name) >>> 0) !== name;
}

/** Describes what the file omits, and what a spreadsheet would change in it. */
export function csvNotes(rows: DailyUsage[], by: KeyColumn[]): string[] {
  const notes = by.flatMap((column) => {
    const row = column !== "day" && rows.find((each) => isMisread(each[column]));
    if (!row) return [];
    return `A spreadsheet may read the ${column} ${row[column]} as a number or a date. Import that column as text.`;
  });
  if (Math.max(unitSums(rows, "dimensions").size, unitSums(rows, "billed").size) > DIMENSION_COLUMNS_MAX) {
    notes.push(`Only the ${DIMENSION_COLUMNS_MAX} largest dimensions have a column.`);
  }
  return notes;
}
