/** The remaining quota that a node reports with a decision, in the syntax of the `RateLimit` header. */

import type { LimitStatus } from "./types.js";

const ITEM = /"([^",]+)"([^,]*)/g;
const PARAMETER = /; *([rt])=(\d{1,15})(?![^; ])/g;

/** Returns the valid items of a header by name. */
export function parseRemaining(header = ""): Record<string, LimitStatus> {
  const limits = new Map<string, LimitStatus>();
  for (const [, name = "", parameters = ""] of header.matchAll(ITEM)) {
    const values = new Map([...parameters.matchAll(PARAMETER)].map(([, key, text]) => [key, Number(text)]));
    const [remaining, seconds] = [values.get("r"), values.get("t")];
    if (remaining === undefined) continue;
    limits.set(name, seconds === undefined ? { remaining } : { remaining, resetAfterMs: 1000 * seconds });
  }
  return Object.fromEntries(limits);
}
