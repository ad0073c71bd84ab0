/** Feedback in extends and releases: its validation, and the form that a 0.2.0 server accepts. */

import { type Cluster, leaseCall, type RetryOptions } from "./cluster.js";
import { isUnknownField } from "./replies.js";
import { now } from "./time.js";
import type { Reply } from "./transport.js";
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

/** After a server has rejected `limit` or `reset_ms`, they are omitted for this long. */
const OMIT_MS = 600_000;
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
  unused?: boolean | undefined;
  extended?: boolean | undefined;
  outcome?: string;
  retry_after_ms?: number;
  observed?: Record<string, Observation>;
}

export class Reports {
  #omitUntil = -Infinity;

  constructor(private readonly cluster: Cluster) {}

  /** Validates feedback and returns its request fields, without those that are unset. */
  fields(feedback: Feedback): Report {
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
      if (!isObject(observed))
        throw invalid("observed", observed, "{ name: { remaining, limit, reset_ms } }");
      fields.observed = Object.fromEntries(
        Object.entries(observed).map(([name, each]) => [name, this.#observation(name, each)]),
      );
    }
    return fields;
  }

  /** An invalid optional field is only a warning, because 0.2.0 ignored all but `remaining`. */
  #observation(name: string, given: Observation): Observation {
    const checked: Observation = { remaining: checkInteger(`observed.${name}.remaining`, given?.remaining) };
    for (const [field, min, max] of OPTIONAL) {
      const value = given[field];
      if (value === undefined) continue;
      if (Number.isInteger(value) && value >= min && value <= max) checked[field] = value;
      else
        this.cluster.warnOnce(
          `ignoring observed.${name}.${field}: expected an integer from ${min} to ${max}.`,
        );
    }
    return checked;
  }

  /** Sends an extend or a release. If the server does not know `limit` and `reset_ms`, repeats it without. */
  async send(
    id: string,
    action: "extend" | "release",
    report: Report,
    options: RetryOptions,
  ): Promise<Reply> {
    const { observed } = report;
    const send = (body: Report) => this.cluster.call(leaseCall(id, action, body), options);
    if (!observed) return send(report);
    if (now() >= this.#omitUntil) {
      try {
        return await send(report);
      } catch (error) {
        if (!OPTIONAL.some(([field]) => isUnknownField(error, field))) throw error;
        this.#omitUntil = now() + OMIT_MS;
      }
    }
    const entries = Object.entries(observed).map(([name, { remaining }]) => [name, { remaining }]);
    return send({ ...report, observed: Object.fromEntries(entries) });
  }
}
