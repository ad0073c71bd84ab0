/** The remaining quota that a node reports with a decision, in the syntax of `RateLimit` and `RateLimit-Policy`. */

import type { LimitStatus } from "./types.js";

const ITEM = /"([^",]+)"([^,]*)/g;
const PARAMETER = /; *([qrt])=(\d{1,15})(?![^; ])/g;
const SPEND = /; *ratequeue-unit="spend"/;

/** Returns the valid items of `RateLimit` by name. */
export function parseRemaining(header = ""): Record<string, LimitStatus> {
  const limits = new Map<string, LimitStatus>();
  for (const [, name = "", parameters = ""] of header.matchAll(ITEM)) {
    const values = numbersIn(parameters);
    const [remaining, seconds] = [values.get("r"), values.get("t")];
    if (remaining === undefined) continue;
    limits.set(name, seconds === undefined ? { remaining } : { remaining, resetAfterMs: 1000 * seconds });
  }
  return Object.fromEntries(limits);
}

/** Returns the valid items of `RateLimit-Policy` by name. */
export function parsePolicy(header = ""): Map<string, { quota: number; countsSpend: boolean }> {
  const items = [...header.matchAll(ITEM)].flatMap(([, name = "", parameters = ""]) => {
    const quota = numbersIn(parameters).get("q");
    return quota === undefined ? [] : [[name, { quota, countsSpend: SPEND.test(parameters) }] as const];
  });
  return new Map(items);
}

function numbersIn(parameters: string): Map<string | undefined, number> {
  return new Map([...parameters.matchAll(PARAMETER)].map(([, key, text]) => [key, Number(text)]));
}
