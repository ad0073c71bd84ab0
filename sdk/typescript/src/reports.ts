/** The body of an extend or a release, and the validation of its feedback. */

import type { Cluster } from "./cluster.js";
import type { Billed, Feedback, Load, Observation } from "./types.js";
import {
  checkDuration,
  checkInteger,
  checkOptions,
  DURATION_MS_MAX,
  invalid,
  isObject,
  LOAD_MAX,
} from "./validate.js";

/** The optional fields of an observation, with their bounds. */
const OPTIONAL = [
  ["limit", 1, LOAD_MAX],
  ["reset_ms", 0, DURATION_MS_MAX],
] as const;

/** The body of an extend or a release. */
export interface Report {
  ttl_ms?: number | undefined;
  used?: Load | undefined;
  billed?: Billed | undefined;
  counted?: Load | undefined;
  counted_window_ms?: number | undefined;
  estimated?: boolean | undefined;
  /** The units of `billed` that are a guess. */
  estimated_part?: Billed | undefined;
  /** Millionths of the currency, in place of the price of `billed`. */
  spend?: number | undefined;
  estimated_spend?: number | undefined;
  /** The budgets that another lease has charged for this request. */
  paid?: readonly string[] | undefined;
  unused?: boolean | undefined;
  extended?: boolean | undefined;
  outcome?: string | undefined;
  /** True after a 503 or 529 of the provider, of which a run is an outage. */
  overloaded?: true | undefined;
  retry_after_ms?: number;
  observed?: Record<string, Observation>;
}

/** Validates feedback and returns its request fields, without those that are unset. */
export function feedbackFields(cluster: Cluster, feedback: Feedback): Report {
  checkOptions(feedback, ["outcome", "retryAfterMs", "observed"]);
  const { outcome, retryAfterMs, observed } = feedback;
  const fields: Report = {};
  if (outcome !== undefined) {
    if (!["ok", "failed", "throttled"].includes(outcome)) {
      throw invalid("outcome", outcome, "ok, failed or throttled");
    }
    fields.outcome = outcome;
  }
  if (retryAfterMs !== undefined) fields.retry_after_ms = checkDuration("retryAfterMs", retryAfterMs, 0);
  if (observed !== undefined) {
    if (!isObject(observed)) throw invalid("observed", observed, "{ name: { remaining, limit, reset_ms } }");
    fields.observed = Object.fromEntries(
      Object.entries(observed).map(([name, each]) => [name, checkObservation(cluster, name, each)]),
    );
  }
  return fields;
}

/** An invalid optional field is only a warning, because it comes from a header that the provider may omit. */
function checkObservation(cluster: Cluster, name: string, given: Observation): Observation {
  const checked: Observation = { remaining: checkInteger(`observed.${name}.remaining`, given?.remaining) };
  for (const [field, min, max] of OPTIONAL) {
    const value = given[field];
    if (value === undefined) continue;
    if (Number.isInteger(value) && value >= min && value <= max) checked[field] = value;
    else cluster.warnOnce(`ignoring observed.${name}.${field}: expected an integer from ${min} to ${max}.`);
  }
  return checked;
}
