/** Classification of a provider's errors: whether waiting helps, and for how long. */

import { PROVIDERS } from "../data.generated.js";
import type { Feedback } from "../types.js";
import { isObject } from "../validate.js";
import { contains, counts, selector } from "./paths.js";
import { ERRORS, type Provider } from "./profile.js";
import { errorDelay, type Head } from "./quotas.js";
import { DAY_MS, httpDate, milliseconds, seconds } from "./times.js";

const errorObjects = selector(ERRORS.roots);

interface Rule {
  status: number[];
  header?: string;
  equals?: string;
  paths?: string[];
  contains?: string[];
  outcome: string;
  until?: string;
  delay_ms?: number;
}

const RULES: Record<string, Rule[]> = PROVIDERS.rejections;

function rulesFor(provider: Provider, status: number): Rule[] {
  return provider.rejections
    .flatMap((list) => RULES[list] ?? [])
    .filter((rule) => rule.status.includes(status));
}

/** Returns the error object of a body, or of an event in a stream. */
export function errorIn(event: Record<string, unknown>, status: number): object | undefined {
  const nested = errorObjects(event).find(isObject);
  return nested ?? (status >= 400 || event.type === "error" ? event : undefined);
}

/** Returns the status that an error inside a 2xx response would have had alone. */
export function statusOf(error: object): number {
  const stated = counts(error, ...ERRORS.status).find((status) => status >= 400 && status < 600);
  return (
    stated ?? ERRORS.statuses.find((each) => contains(error, ERRORS.names, each.contains))?.status ?? 500
  );
}

/** Returns true if the provider is overloaded. A response of RateQueue's proxy says nothing about that. */
export function isOverload(status: number, headers: Headers): boolean {
  return ERRORS.overloaded.includes(status) && !headers.has("ratequeue-error");
}

/** Returns the outcome of an error, and the delay that a throttled request is asked to wait. */
export function classify(
  provider: Provider,
  status: number,
  { headers, nowMs }: Head,
  error: unknown,
): Feedback {
  const rule = rulesFor(provider, status).find(
    ({ header, equals, paths, contains: parts = [] }) =>
      (!header || (equals === undefined ? headers.has(header) : headers.get(header) === equals)) &&
      (!paths || contains(error, paths, parts)),
  );
  if (rule?.outcome !== "throttled") return { outcome: "failed" };
  const delayMs = [
    milliseconds(headers.get("retry-after-ms")),
    seconds(headers.get("retry-after")),
    httpDate(headers.get("retry-after")) - nowMs,
    errorDelay(error),
    seconds(rule.until && headers.get(rule.until)) - nowMs,
    rule.delay_ms ?? 0,
  ].find((ms) => ms > 0);
  return { outcome: "throttled", retryAfterMs: delayMs && Math.min(delayMs, DAY_MS) };
}
