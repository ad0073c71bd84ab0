// Descriptions of a global budget with regional copies.

import type { Report, Resource } from "../api/types.ts";
import { age } from "./format.ts";

type Settings = Pick<Resource, "limits"> &
  Partial<Pick<Resource, "placement" | "feedback" | "grants" | "lanes" | "budgets" | "shadow_budgets">>;

/** Returns true if the server accepts `regional_copies` for a definition. */
export function canHaveCopies(settings: Settings): boolean {
  const { placement, limits, feedback, grants, lanes = {}, budgets = [], shadow_budgets = [] } = settings;
  return (
    placement === "global" &&
    Object.values(limits).every((limit) => limit.period) &&
    !feedback?.adaptive &&
    grants !== "fast" &&
    Object.keys(lanes).length + budgets.length + shadow_budgets.length === 0
  );
}

/** Returns one sentence for each region whose report is overdue. */
export function overdueWords(reports: Report[]): string[] {
  return reports
    .filter((report) => report.overdue)
    .map(({ region, age_ms: ageMs }) =>
      ageMs == null
        ? `Overdue: ${region} does not respond, so the usage may lack its recent grants.`
        : `Overdue: the usage lacks what ${region} has granted in the last ${age(ageMs)}.`,
    );
}
