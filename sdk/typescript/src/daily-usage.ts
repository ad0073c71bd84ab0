/** The report of daily usage, and its gaps. */

import type { Cluster } from "./cluster.js";
import { IncompleteReport } from "./errors.js";
import { listPath, type Page, pages } from "./management.js";
import type { DailyUsage, DailyUsageOptions } from "./types.js";
import { checkLane, checkOptions, invalid } from "./validate.js";

type Report = AsyncIterable<Page<DailyUsage>>;

export function dailyUsage(cluster: Cluster, options: DailyUsageOptions): AsyncGenerator<DailyUsage> {
  checkOptions(options, ["prefix", "lane", "from", "to", "period", "allowPartial"]);
  const { allowPartial = false, ...filters } = options;
  // The text "false" would otherwise accept gaps.
  if (typeof allowPartial !== "boolean") throw invalid("allowPartial", allowPartial, "true or false");
  const lane = filters.lane === undefined ? undefined : checkLane(filters.lane);
  const path = listPath("/v1/usage", { ...filters, lane });
  const report = pages<Page<DailyUsage>>(cluster, { method: "GET", path, subject: "list" });
  return allowPartial ? partialRows(cluster, report) : completeRows(report);
}

/** Reads every page before it yields a row, because the last page may be the first with a gap. */
async function* completeRows(report: Report): AsyncGenerator<DailyUsage> {
  const rows: DailyUsage[] = [];
  const [warnings, placements] = [new Set<string>(), new Set<string>()];
  for await (const page of report) {
    rows.push(...page.items);
    for (const warning of textsOf(page.warnings)) warnings.add(warning);
    for (const placement of textsOf(page.unreachable)) placements.add(placement);
  }
  const unreachable = [...placements];
  const gaps = [...unreachable.map(describeUnreachable), ...warnings];
  if (gaps.length > 0) {
    const advice = "To accept a partial report, pass allowPartial: true.";
    const message = `The report is incomplete: ${gaps.join("; ")}. ${advice}`;
    throw new IncompleteReport(message, { gaps, unreachable, rows });
  }
  yield* rows;
}

/** Yields the rows as they arrive, and logs the gaps. `Cluster` logs the `warnings` of every response. */
async function* partialRows(cluster: Cluster, report: Report): AsyncGenerator<DailyUsage> {
  for await (const page of report) {
    for (const placement of textsOf(page.unreachable)) cluster.warnOnce(describeUnreachable(placement));
    yield* page.items;
  }
}

function describeUnreachable(placement: string): string {
  return `the usage in ${placement} is missing, because the node cannot reach it`;
}

function textsOf(list: unknown): string[] {
  return Array.isArray(list) ? list.map(String) : [];
}
