/** Validation of arguments. Every function throws `ConfigurationError`. */

import { inspect } from "node:util";
import { parseDuration, windowOf } from "./durations.js";
import { ConfigurationError } from "./errors.js";
import { decodeName, encodeId } from "./names.js";
import type { Billed, Duration, Id, Load, OnUnavailable, Target } from "./types.js";

export const DURATION_MS_MAX = 31 * 24 * 3600 * 1000;
export const LOAD_MAX = 2 ** 53;
export const PAIRS_MAX = 16;
const POOL_MAX = 16;
const LANE_MAX = 128;
const RESOURCE = /^(?!\.\.?$).{1,256}$/;
const ID = "well-formed text that is not empty, a safe integer or a bigint";
const DIMENSION = /^(?!(one|load|line|queue)$)[a-z][a-z0-9_]{0,31}$/;

export function invalid(name: string, value: unknown, expected: string): ConfigurationError {
  const shown = inspect(value, { maxStringLength: 80, depth: 1, breakLength: Infinity });
  return new ConfigurationError(`Invalid ${name} ${shown}: expected ${expected}.`);
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Rejects unknown options, so that `timeout` in place of `timeoutMs` does not go unnoticed. */
export function checkOptions(options: unknown, known: readonly string[]): void {
  if (!isObject(options)) throw invalid("options", options, "an object");
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw invalid("option", unknown, `one of ${known.join(", ")}`);
}

export function checkFunction<T>(name: string, value: T): T {
  if (typeof value === "function") return value;
  throw invalid(name, value, "a function");
}

export function isResourceName(name: unknown): boolean {
  return typeof name === "string" && RESOURCE.test(name) && decodeName(name) !== undefined;
}

export function checkResource(name: string, kind = "resource"): string {
  if (isResourceName(name)) return name;
  throw invalid(
    `${kind} name`,
    name,
    "1 to 256 of A-Z a-z 0-9 . _ : @ / + = ~ - [ ]. Encode an id with namePart",
  );
}

/** Returns the names of a resource or a pool. */
export function checkTarget(target: Target): [string, ...string[]] {
  const names: string[] = Array.isArray(target) ? target : [target];
  const [first, ...others] = names.map((name) => checkResource(name));
  if (first !== undefined && names.length <= POOL_MAX && new Set(names).size === names.length) {
    return [first, ...others];
  }
  throw invalid("pool", target, `1 to ${POOL_MAX} different resource names`);
}

/**
 * Returns an id in the form in which it can be part of a resource name, as in `user:${namePart(id)}`.
 * It is also the server's name of that lane; the option `lane` takes the id itself.
 *
 * Characters other than `A-Z a-z 0-9 . _ : @ / + = ~ - [ ]`, including `%`, are percent-encoded as
 * UTF-8, so different texts stay different.
 */
export function namePart(id: Id): string {
  const name = encodeId(id);
  if (name === undefined) throw invalid("id", id, ID);
  return name;
}

/** Returns the server's name of a lane. */
export function checkLane(lane: Id): string {
  const name = encodeId(lane);
  if (name !== undefined && name.length <= LANE_MAX) return name;
  throw invalid(
    "lane",
    lane,
    name === undefined ? ID : `at most ${LANE_MAX} characters when percent-encoded`,
  );
}

/** Returns an acquire's timeout. The largest duration stands for none. */
export function checkTimeout(value: Duration = Infinity): number {
  return value === Infinity ? DURATION_MS_MAX : checkDuration("timeoutMs", value, 0);
}

export function checkInteger(name: string, value: unknown, min = 0, max = LOAD_MAX): number {
  if (typeof value === "number" && Number.isInteger(value) && value >= min && value <= max) return value;
  throw invalid(name, value, `an integer from ${min} to ${max === LOAD_MAX ? "2^53" : max}`);
}

export function checkDuration(name: string, value: Duration, min: number): number {
  const ms = typeof value === "string" ? parseDuration(value) : value;
  if (typeof ms === "number" && ms >= min && ms <= DURATION_MS_MAX) return Math.ceil(ms);
  throw invalid(name, value, `milliseconds or text such as "1m30s", from ${min} ms to 31 days`);
}

/** Returns a copy, so that later changes by the caller do not alter a retried request. */
export function checkLoad(name: string, load: Load): Load {
  if (!isObject(load)) return checkInteger(name, load);
  const entries = Object.entries(load);
  for (const [dimension, amount] of entries) {
    if (!DIMENSION.test(dimension)) {
      throw invalid("dimension", dimension, "[a-z][a-z0-9_]{0,31} other than one, load, line and queue");
    }
    checkInteger(`${name}.${dimension}`, amount);
  }
  if (entries.length > PAIRS_MAX || total(load) > LOAD_MAX) {
    throw invalid(name, load, `at most ${PAIRS_MAX} dimensions with a sum of at most 2^53`);
  }
  return { ...load };
}

export function checkBilled(billed: Billed): Billed {
  if (isObject(billed) && Object.keys(billed).length > 0) return checkLoad("billed", billed) as Billed;
  throw invalid("billed", billed, "units by dimension, such as { input: 0 }");
}

export function total(load: Load): number {
  return typeof load === "number" ? load : Object.values(load).reduce((sum, each) => sum + each, 0);
}

export function checkMetadata(metadata: Readonly<Record<string, string>>): Record<string, string> {
  const values = isObject(metadata) ? Object.values(metadata) : [undefined];
  if (values.length <= PAIRS_MAX && values.every((each) => typeof each === "string")) return { ...metadata };
  throw invalid("metadata", metadata, `at most ${PAIRS_MAX} pairs of strings`);
}

export function checkIdempotencyKey(key: string): string {
  if (typeof key === "string" && /^[!-~]{1,128}$/.test(key)) return key;
  throw invalid("idempotencyKey", key, "1 to 128 visible ASCII characters");
}

export function checkOnUnavailable(choice: OnUnavailable): OnUnavailable {
  if (choice === "deny" || choice === "allow") return choice;
  if (!isObject(choice) || typeof choice.local !== "number" || !(choice.local > 0 && choice.local <= 1)) {
    throw invalid("onUnavailable", choice, '"deny", "allow" or { local: a fraction above 0 and at most 1 }');
  }
  if (choice.limits === undefined) return choice;
  const limits = isObject(choice.limits) ? Object.entries(choice.limits) : [];
  if (limits.length === 0) throw invalid("onUnavailable.limits", choice.limits, "at least one limit");
  for (const [name, limit] of limits) {
    checkInteger(`limits.${name}.quota`, limit?.quota, 1);
    if (limit.kind !== "concurrency") checkInteger(`limits.${name}.window_ms`, windowOf(limit), 1);
  }
  return choice;
}
