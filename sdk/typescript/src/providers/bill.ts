/**
 * The usage that a provider bills, in parts that do not overlap.
 *
 * This differs from the usage that counts against limits. For a prompt of 1,000 tokens with 800 from
 * the cache, OpenAI's limits count 1,000 and Anthropic's count 200, but both bill 200 of `input` and
 * 800 of `cache_read`.
 */

import type { Billed, Load } from "../types.js";
import { LOAD_MAX, PAIRS_MAX, total } from "../validate.js";
import { BILLING, contains, counts as countsAt, firstSum, select, USAGE, withParts } from "./profile.js";

type Counts = Record<string, number>;

export const NOTHING_BILLED: Billed = { input: 0 };
export const ROOTS = [...BILLING.roots, ...USAGE.roots, ...USAGE.input_only_roots];
const CACHE = ["cache_read", "cache_write"] as const;
const DIMENSION_WITH_INPUT = /^((input|prompt|total)(_tokens)?|tokens)$/;
const TOKEN_DIMENSION =
  /^((input|prompt|output|completion|total)(_tokens)?|tokens|cache_read|cache_write(_1h)?)$/;

/** The billed tokens of one response, collected from its headers, its body or the events of its stream. */
export class Bill {
  /** The first part of the response that prices cannot express, such as "a search". */
  unpriced: string | undefined;
  readonly #counts: Counts = {};
  /** The part of `cache_write` that is cached for an hour. */
  #hourly = 0;

  constructor(
    headers: Headers,
    private readonly generates: boolean,
  ) {
    for (const [name, header] of Object.entries(BILLING.headers)) {
      const text = headers.get(header) ?? "";
      if (/^\d{1,15}$/.test(text)) this.#counts[name] = Number(text);
    }
  }

  read(event: unknown): void {
    for (const root of ROOTS) {
      for (const usage of select(event, root)) {
        const counts = split(usage, this.generates);
        if (Object.keys(counts).length === 0) continue;
        if (USAGE.input_only_roots.includes(root)) delete counts.output;
        Object.assign(this.#counts, counts);
        this.#hourly = withParts(usage, BILLING.cache_write_1h) ?? this.#hourly;
        this.unpriced ??= unpricedPart(event, usage);
        return;
      }
    }
  }

  /** Bills the load's input and the most output, for a response whose usage never arrives. */
  assume(load: Readonly<Counts>, maximum: number): void {
    this.#counts.input ??= load.input ?? load.input_tokens ?? 0;
    this.#counts.output = Math.max(maximum, load.output ?? load.output_tokens ?? 0);
  }

  /** Returns the complete bill, or undefined to have `used` priced. `text` is the output since the last report. */
  billed(load: Load, text: number): Billed | undefined {
    const { input, output = 0, cache_write: written = 0 } = this.#counts;
    if (input === undefined || typeof load === "number") return undefined;
    // A resource has prices for the parts of its loads, so another kind of load may come without a price for input.
    if (Object.keys(load).length > 0 && !hasInput(load)) return undefined;
    const hourly = Math.min(this.#hourly, written);
    const writes = { cache_write: written - hourly, cache_write_1h: hourly };
    const parts = [
      ...Object.entries(load).filter(([name]) => !TOKEN_DIMENSION.test(name)),
      ...Object.entries({ ...this.#counts, ...writes, output: output + text }),
    ].filter(([name, units]) => units > 0 || name === "input");
    const billed = Object.fromEntries(parts);
    return parts.length <= PAIRS_MAX && total(billed) < LOAD_MAX ? billed : undefined;
  }
}

/** Returns true if a load has the dimension that the price of input applies to. */
export function hasInput(load: Load): boolean {
  return typeof load !== "number" && ("input" in load || "input_tokens" in load);
}

/** Returns true if a load has dimensions, but none for the input. */
export function omitsInput(load: Load): boolean {
  const names = Object.keys(load);
  return names.length > 0 && !names.some((name) => DIMENSION_WITH_INPUT.test(name));
}

function unpricedPart(...roots: unknown[]): string | undefined {
  return BILLING.unpriced.find(({ paths, contains: parts }) =>
    roots.some((root) => (parts ? contains(root, paths, parts) : countsAt(root, ...paths).some(Boolean))),
  )?.part;
}

/** Returns the known counts of a usage object. */
function split(usage: unknown, generates: boolean): Counts {
  const counts: Counts = {};
  for (const name of ["input", ...CACHE, "output"] as const) {
    const units = withParts(usage, name === "output" ? USAGE.output : BILLING[name]);
    if (units !== undefined) counts[name] = units;
  }
  const reportedTotal = firstSum(usage, USAGE.total);
  if (!generates && reportedTotal !== undefined && counts.output === undefined)
    counts.input ??= reportedTotal;
  if (counts.input === undefined) return counts;

  if (select(usage, ...BILLING.includes_cache).length > 0) {
    for (const name of CACHE) {
      if (counts[name] === undefined) continue;
      counts[name] = Math.min(counts[name], counts.input);
      counts.input -= counts[name];
    }
  }
  const { output = 0, ...prompt } = counts;
  if (reportedTotal !== undefined) counts.output = Math.max(output, reportedTotal - total(prompt));
  return counts;
}
