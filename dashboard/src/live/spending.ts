// Reads the daily usage that a budget was charged with.

import { readPages } from "../api/pages.ts";
import type { DailyUsage, Resource } from "../api/types.ts";
import type { DayRange } from "../words/days.ts";
import { plural } from "../words/format.ts";
import { textOf } from "../words/names.ts";
import { recordsUsage } from "../words/role.ts";
import { type Charge, chargesOf, type Selector, selectorsOf } from "../words/spending.ts";
import type { Definitions } from "./budgets.ts";

/** Each selector costs two requests or more. */
const SELECTORS_MAX = 16;
const PAGES_MAX = 10;

export interface Charges {
  /** Monthly rows where the range covers a whole month, and daily rows for the remaining days. */
  totals: Charge[];
  daily: Charge[];
  selectors: Selector[];
  /** One sentence for each reason why charges may be missing. */
  gaps: string[];
  readAt: number;
}

function omitted([first, ...others]: Resource[], reason: string): string {
  const more = others.length > 0 ? ` and ${plural(others.length, "other")}` : "";
  return first ? `The charges of ${textOf(first.name)}${more} are not included: ${reason}.` : "";
}

export async function readCharges(
  budget: string,
  sources: Resource[],
  definitions: Definitions,
  days: DayRange,
  signal: AbortSignal,
): Promise<Charges> {
  const all = sources.flatMap((source) => selectorsOf(source, budget));
  const selectors = [...new Map(all.map((selector) => [JSON.stringify(selector), selector])).values()];
  const read = (period: string) =>
    Promise.all(
      selectors
        .slice(0, SELECTORS_MAX)
        .map((selector) =>
          readPages<DailyUsage>(
            "/v1/usage",
            { ...selector, ...days, period },
            { pagesMax: PAGES_MAX, signal },
          ),
        ),
    );
  const [totals, daily] = await Promise.all([read("auto"), read("day")]);
  const charges = (lists: typeof totals) =>
    chargesOf(
      lists.flatMap(({ items }) => items),
      budget,
      definitions.items,
    );

  const lists = [definitions, ...totals, ...daily];
  const isTruncated = selectors.length > SELECTORS_MAX || lists.some(({ truncated }) => truncated);
  const gaps = [
    ...lists
      .flatMap(({ unreachable }) => unreachable)
      .map((region) => `The charges in ${region} may be missing: the region is unreachable.`),
    ...[...totals, ...daily].flatMap(({ warnings }) => warnings).map((warning) => `The ${warning}.`),
    omitted(
      sources.filter((source) => selectorsOf(source, budget).length === 0),
      "usage is not recorded by metadata",
    ),
    omitted(
      sources.filter((source) => !recordsUsage(source)),
      "set usage_days to record them",
    ),
    definitions.scope ? "Resources that this API key cannot read are not included." : "",
    isTruncated ? 'There are too many rows to include them all. Run "ratequeue usage" instead.' : "",
  ];
  return {
    totals: charges(totals),
    daily: charges(daily),
    selectors,
    gaps: [...new Set(gaps)].filter(Boolean),
    readAt: Date.now(),
  };
}
