// Pure functions that describe the rows and the totals of the overview.

import type { Figures, Overview, OverviewRow, PlacementTotals } from "../api/types.ts";
import { briefly, pauseWords, type Sentence } from "./blocks.ts";
import { compact, duration, NONE } from "./format.ts";
import { textOf } from "./names.ts";

export const STATUS_WORDS: Record<string, string> = {
  failing: "Timeouts, provider 429s or budget rejections in the last minute",
  paused: "Paused",
  waiting: "Requests are waiting",
  full: "Full",
  busy: "In use",
  idle: "Idle",
  unknown: "Unknown",
};

/** Returns the key in `STATUS_WORDS` of the most important fact about a row. */
export function statusOf({ state, figures }: OverviewRow): string {
  return figures?.paused ? "paused" : figures?.failing ? "failing" : state;
}

/** Describes the latest rejection by a budget. Empty if there was none in the last minute. */
export function budgetWords(figures: Figures): string {
  if (figures.rejected_for) return `rejected requests to ${textOf(figures.rejected_for)}`;
  if (figures.rejected_as_budget) return "rejected requests as a budget";
  return figures.rejected_by ? `rejected by ${textOf(figures.rejected_by)}` : "";
}

/** Says why requests to a resource wait or fail. */
export function reasonOf(figures: Figures): Sentence | null {
  if (figures.paused) return [pauseWords(figures.paused, 0)];
  if (figures.head) return briefly(figures.head, figures.utilization);
  const budget = budgetWords(figures);
  return budget ? [budget] : null;
}

export type Total = "resources" | "queue_depth" | "held" | "granted_per_s";

/** Sums a total over the placements. If some of them are unknown, the sum is only a lower bound. */
export function totalOf(placements: PlacementTotals[], total: Total, format = compact): string {
  const known = placements.flatMap((placement) => placement[total] ?? []);
  if (known.length === 0) return NONE;
  const sum = format(known.reduce((a, b) => a + b));
  return placements.some(({ unknown }) => unknown) ? `≥\u00a0${sum}` : sum;
}

function groups(names: string[]): string {
  return `${names.length > 1 ? "groups" : "group"} ${new Intl.ListFormat("en").format(names)}`;
}

/** Returns a sentence for each reason why figures are missing. */
export function gapsOf({ placements }: Overview): string[] {
  const all = Object.entries(placements);
  const unknown = all.flatMap(([name, totals]) => (totals.unknown ? [name] : []));
  const partial = all.flatMap(([name, { recorded_s: seconds, resources }]) =>
    seconds != null && resources > 0 ? [{ name, seconds }] : [],
  );
  const least = Math.min(...partial.map(({ seconds }) => seconds));
  const span = least > 0 ? `are complete only for the last ${duration(least * 1_000)}` : "are incomplete";
  return [
    unknown.length > 0 &&
      `No majority responds in the ${groups(unknown)}. The resources there are listed without figures, and instances of templates are missing.`,
    partial.length > 0 && `The counts of the ${groups(partial.map(({ name }) => name))} ${span}.`,
  ].filter((gap) => gap !== false);
}
