// The reasons why a report may lack usage.

import type { Listing } from "../../api/pages.ts";
import type { DailyUsage } from "../../api/types.ts";
import { plural } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";

export interface Usage {
  /** Whole months, and the days that they do not include. */
  totals: Listing<DailyUsage>;
  daily: Listing<DailyUsage>;
}

function truncationWords(rows: DailyUsage[]): string {
  const last = rows.at(-1);
  const end = last ? `, up to lane ${textOf(last.lane)} of ${textOf(last.resource)}` : "";
  return `These figures are incomplete: they cover the first ${plural(rows.length, "row")}${end}. Narrow the filters, or run "ratequeue usage" for all rows.`;
}

/** Returns a sentence for each gap, and none for a complete listing. */
export function gapsOf({ items, unreachable, warnings, truncated }: Listing<DailyUsage>): string[] {
  return [
    ...unreachable.map((region) => `The usage of ${region} may be missing: the region is unreachable.`),
    ...warnings.map((warning) => `The ${warning}.`),
    ...(truncated ? [truncationWords(items)] : []),
  ];
}
