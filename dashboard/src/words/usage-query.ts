// The state of the Usage page, which is kept in its URL.

import { type DayRange, rangeError } from "./days.ts";
import { isEncoded, nameOf } from "./names.ts";

const MEASURES = ["spend", "used", "leases"] as const;
const GROUPINGS = ["both", "lane", "resource", "day"] as const;

export type Measure = (typeof MEASURES)[number];
/** The rows of the table. `both` is one row for each lane of each resource. */
export type Grouping = (typeof GROUPINGS)[number];

/** The parameters of `GET /v1/usage`. Names are encoded. */
export interface UsageFilter extends DayRange {
  prefix: string;
  lane: string;
}

/** An empty field has its default. */
export interface UsageQuery extends UsageFilter {
  show: Measure | "";
  by: Grouping | "";
  /** The start of the names in the list of budgets. */
  budget: string;
}

export function parseUsageQuery(search: string): UsageQuery {
  // A plus sign is valid in a name, so it does not stand for a space.
  const parameters = new URLSearchParams(search.replaceAll("+", "%2B"));
  const text = (key: keyof UsageQuery) => parameters.get(key) ?? "";
  return {
    from: text("from"),
    to: text("to"),
    prefix: nameOf(text("prefix")),
    lane: nameOf(text("lane")),
    show: MEASURES.find((each) => each === text("show")) ?? "",
    by: GROUPINGS.find((each) => each === text("by")) ?? "",
    budget: nameOf(text("budget")),
  };
}

export function filterError(filter: UsageFilter): string {
  const advice = "without wildcards. Percent-encode all of it if it has %, * or invisible characters.";
  if (!isEncoded(filter.prefix)) return `Enter the start of a resource name, ${advice}`;
  if (!isEncoded(filter.lane)) return `Enter the name of a lane, ${advice}`;
  return rangeError(filter);
}
