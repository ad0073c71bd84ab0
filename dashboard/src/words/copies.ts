// Descriptions of a global budget with regional copies.

import type { Report } from "../api/types.ts";
import { age } from "./format.ts";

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
