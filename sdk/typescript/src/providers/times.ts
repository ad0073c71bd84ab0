/** Parsers of the delays and points in time that providers send. Each returns milliseconds, or NaN. */

export const MINUTE_MS = 60_000;
export const HOUR_MS = 3_600_000;
export const DAY_MS = 86_400_000;

const NUMBER = String.raw`\d{1,20}(?:\.\d{1,20})?`;
const PLAIN = new RegExp(`^${NUMBER}$`);
const PART = new RegExp(`(${NUMBER})(ms|s|m|h)`, "g");
const DURATION = new RegExp(`^(?:${PART.source}){1,4}$`);
const UNITS: Record<string, number> = { ms: 1, s: 1000, m: MINUTE_MS, h: HOUR_MS };
// `Date.parse` alone would accept almost any text that contains a number.
const HTTP_DATE = /^[A-Z][a-z]+, .+ GMT$/;
const RFC_3339 = /^([\d-]{10}T[\d:]{8})(\.\d{1,20})?(Z|[+-][\d:]{5})$/;

type Text = string | null | undefined;

export function milliseconds(text: Text): number {
  return PLAIN.test(text ?? "") ? Math.round(Number(text)) : Number.NaN;
}

export function seconds(text: Text): number {
  return PLAIN.test(text ?? "") ? Math.round(Number(text) * 1000) : Number.NaN;
}

/** Parses seconds, or a duration such as `1m30.5s`. */
export function duration(text: Text): number {
  if (!text || !DURATION.test(text)) return seconds(text);
  const parts = [...text.matchAll(PART)].map(([, amount, unit = ""]) => Number(amount) * Number(UNITS[unit]));
  return Math.round(parts.reduce((sum, part) => sum + part));
}

export function httpDate(text: Text): number {
  return text && HTTP_DATE.test(text) ? Date.parse(text) : Number.NaN;
}

export function rfc3339(text: Text): number {
  const [, time, fraction = "0", zone] = RFC_3339.exec(text ?? "") ?? [];
  return time ? Date.parse(time + zone) + Math.round(Number(fraction) * 1000) : Number.NaN;
}
