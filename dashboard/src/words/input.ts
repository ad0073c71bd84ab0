// Parses numbers and durations as people type them. Ambiguous input is an error, never a guess.

import { MILLION, money } from "./money.ts";

export type Parsed<T = number> = { value: T; error?: undefined } | { value?: undefined; error: string };

/** The server's bounds. */
const AMOUNT_MAX = 2n ** 53n;
const DURATION_MAX_MS = 31n * 86_400_000n;
const TEXT_MAX = 64;

const SCALES = new Map([
  ["", 1n],
  ["k", 1_000n],
  ["m", 1_000_000n],
]);

const UNITS: [RegExp, bigint][] = [
  [/^(ms|msecs?|milliseconds?)$/, 1n],
  [/^(s|secs?|seconds?)$/, 1_000n],
  [/^(m|mins?|minutes?)$/, 60_000n],
  [/^(h|hrs?|hours?)$/, 3_600_000n],
  [/^(d|days?)$/, 86_400_000n],
  [/^(w|weeks?)$/, 7n * 86_400_000n],
  [/^(y|yrs?|years?)$/, 365n * 86_400_000n],
];

/** Folds full-width digits and non-breaking spaces, and drops the direction marks of pasted text. */
function normalize(text: string): string {
  return text
    .normalize("NFKC")
    .replace(/\p{Cf}/gu, "")
    .trim()
    .toLowerCase();
}

/** Multiplies a decimal number exactly. Returns null if it is malformed or the product is not whole. */
function scaled(number: string, factor: bigint): bigint | null {
  // A separator counts only between groups of three digits: `1,5` is not 15.
  const parts = /^(\d*|[1-9]\d{0,2}([ ,_'’])\d{3}(?:\2\d{3})*)(?:\.(\d+))?$/.exec(number);
  if (!parts || number === "" || number.length > TEXT_MAX) return null;
  const fraction = parts[3] ?? "";
  const product = BigInt(`${parts[1]}${fraction}`.replace(/\D/g, "")) * factor;
  const divisor = 10n ** BigInt(fraction.length);
  return product % divisor === 0n ? product / divisor : null;
}

/** Parses a whole number from 1, such as `90000`, `90,000`, `2000.0` or `90k`. */
export function parseAmount(text: string): Parsed {
  const typed = normalize(text);
  const suffix = SCALES.has(typed.slice(-1)) ? typed.slice(-1) : "";
  const number = typed.slice(0, typed.length - suffix.length).trim();
  if (/^[1-9]\d{0,2}\.\d{3}$/.test(number))
    return { error: `${number} is ambiguous: write it without the point.` };
  const value = scaled(number, SCALES.get(suffix) ?? 1n);
  if (!value) return { error: "Enter a whole number from 1, such as 500, 90,000 or 90k." };
  return value > AMOUNT_MAX ? { error: "The maximum is 2^53." } : { value: Number(value) };
}

/** Parses an amount of money above 0 into millionths. A comma is rejected, because `1,500` may mean 1.5. */
export function parseMoney(text: string): Parsed {
  const typed = normalize(text);
  const value = /^[\d.]+$/.test(typed) ? scaled(typed, MILLION) : null;
  if (!value) return { error: "Enter an amount above 0 with up to six decimals, such as 1500 or 2.50." };
  return value > AMOUNT_MAX ? { error: `The maximum is ${money(AMOUNT_MAX)}.` } : { value: Number(value) };
}

/** Like `parseMoney`, but a price can be 0. */
export function parsePrice(text: string): Parsed {
  if (/^0+(\.0+)?$/.test(normalize(text))) return { value: 0 };
  const price = parseMoney(text);
  return price.error ? { error: "Enter a price with up to six decimals, such as 2.50, or 0." } : price;
}

/** Parses a duration such as `60 s`, `1.5s`, `1h30m` or `2 min 5 s` into milliseconds. */
export function parseDuration(text: string): Parsed {
  const typed = normalize(text);
  if (typed === "0") return { value: 0 };
  if (/^\d{1,9}$/.test(typed)) return { error: `Add a unit, such as ${typed} s or ${typed} min.` };
  if (/\d *M(?![a-zA-Z])/.test(text)) return { error: "M could mean months: write min or d." };
  const invalid = { error: "Enter a duration such as 250 ms, 1.5 s, 10 min or 1h30m." };
  if (typed.length > TEXT_MAX || !/^([\d.,_]+ *[a-z]+ *)+$/.test(typed)) return invalid;

  let total = 0n;
  let previous: bigint | undefined;
  for (const [, number = "", unit = ""] of typed.matchAll(/([\d.,_]+) *([a-z]+)/g)) {
    const size = UNITS.find(([names]) => names.test(unit))?.[1];
    // Units must decrease: `1m30m` is more likely a typo than 31 minutes.
    if (!size || (previous && size >= previous)) return invalid;
    const ms = scaled(number, size);
    if (ms === null) return invalid;
    total += ms;
    previous = size;
  }
  return total > DURATION_MAX_MS ? { error: "The maximum is 31 days." } : { value: Number(total) };
}

const PARTS = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
  ["s", 1_000],
  ["ms", 1],
] as const;

/** Formats a duration without rounding, so that `parseDuration` returns the same value. */
export function exactDuration(ms: number): string {
  let rest = ms;
  const parts = PARTS.flatMap(([unit, size]) => {
    const n = Math.floor(rest / size);
    rest -= n * size;
    return n > 0 ? [`${n} ${unit}`] : [];
  });
  return parts.join(" ") || "0";
}
