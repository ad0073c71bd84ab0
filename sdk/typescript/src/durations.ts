/** Durations as text, in the syntax of the command line, and the lengths of calendar periods. */

import type { Limit } from "./types.js";

const UNITS: [names: string, ms: number][] = [
  ["y|years?", 31_536_000_000],
  ["w|weeks?", 604_800_000],
  ["d|days?", 86_400_000],
  ["h|hrs?|hours?", 3_600_000],
  ["m|mins?|minutes?", 60_000],
  ["s|secs?|seconds?", 1000],
  ["ms|msecs?|millis|milliseconds?", 1],
];
const PARTS = UNITS.map(([names]) => String.raw`(?:(\d+(?:\.\d*)?|\.\d+)\s*(?:${names})\s*)?`);
/** Each unit at most once, in descending order. */
const TEXT = new RegExp(`^${PARTS.join("")}$`, "i");
/** A leading `M`, which could mean months. */
const MONTHS = /^[\d.\s]+M(?![a-zA-Z])/;
const PERIOD_MS = new Map([
  ["minute", 60_000],
  ["hour", 3_600_000],
  ["day", 86_400_000],
  ["week", 604_800_000],
  ["month", 2_678_400_000],
]);

/** Parses text such as `1m30s` into whole milliseconds, or returns NaN. */
export function parseDuration(given: string): number {
  const text = given.trim();
  if (text === "0") return 0;
  const match = TEXT.exec(text);
  if (!text || !match || MONTHS.test(text)) return Number.NaN;
  // Rounding removes the error of binary fractions, as in 1.1 * 1000.
  const parts = UNITS.map(([, ms], n) => Number((Number(match[n + 1] ?? 0) * ms).toPrecision(15)));
  return parts.every(Number.isInteger) ? parts.reduce((sum, part) => sum + part) : Number.NaN;
}

/** Returns the window of a rate limit, or the nominal length of its calendar period. */
export function windowOf(limit: Pick<Limit, "window_ms" | "period">): number | undefined {
  return limit.window_ms ?? PERIOD_MS.get(limit.period ?? "");
}
