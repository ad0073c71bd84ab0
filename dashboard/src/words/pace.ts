// Descriptions of the pace of an adaptive resource.

import type { Limit, LimitStats, LogEvent, ResourceStats } from "../api/types.ts";
import { count } from "./format.ts";
import { periodWords } from "./limits.ts";
import { unitsOf } from "./money.ts";

const CAUSES: Record<string, string> = {
  provider_limit: "the provider reports this limit",
  throttled: "the provider rejected requests at a higher rate",
  starting: "the provider's quota is not known yet, and the pace rises with each success",
};

/** A newer server may have further causes. */
function because(cause: string | undefined): string {
  return cause ? `, because ${CAUSES[cause] ?? `of ${cause}`}` : "";
}

/** Returns true if the limit has nothing but its open ceiling to compare its usage with. */
export function isUnknown(now: LimitStats): boolean {
  return now.open === true && now.pace === undefined;
}

/** Explains why a limit admits less than its quota. Empty if it does not. */
export function paceWords(name: string, limit: Limit, now: LimitStats): string {
  if (isUnknown(now)) return "The provider has not reported this quota yet.";
  if (now.pace === undefined) return "";
  return `Paced at ${unitsOf(name, limit)(now.pace)} ${periodWords(limit)}${because(now.pace_cause)}.`;
}

/** Explains the part of the usage that no lease of this resource caused. */
export function debitWords(name: string, now: LimitStats, limit?: Limit): string {
  if (!now.debited) return "";
  // A debit of an open quota is as large as that quota.
  if (isUnknown(now)) return "It admits only what the provider reported as remaining.";
  return `${unitsOf(name, limit)(now.debited)} are debited, because the provider reported less remaining.`;
}

export function pacedEventWords({ limit, pace, cause }: LogEvent): string {
  return pace === undefined ? `${limit} is back at its quota` : `${limit} at ${count(pace)}${because(cause)}`;
}

/** Describes what a resume would clear apart from a pause. Empty if there is nothing. */
export function resumeWords({ limits }: ResourceStats): string {
  const all = Object.values(limits);
  // A starting pace is where a resume leads.
  const isPaced = all.some((now) => now.pace !== undefined && now.pace_cause !== "starting");
  const isDebited = all.some((now) => now.debited);
  if (isPaced) return isDebited ? "Resets the pace and clears the debits" : "Resets the pace";
  return isDebited ? "Clears the debits" : "";
}
