/**
 * The usage that a provider bills, in parts that do not overlap.
 *
 * This differs from the usage that counts against limits. For a prompt of 1,000 tokens with 800 from
 * the cache, OpenAI's limits count 1,000 and Anthropic's count 200, but both bill 200 of `input` and
 * 800 of `cache_read`.
 */

import type { Billed, Load } from "../types.js";
import { isObject, LOAD_MAX, PAIRS_MAX, total } from "../validate.js";
import { Counters, DIMENSIONS } from "./counters.js";
import { index, select, selector, strings } from "./paths.js";
import { BILLING, outputIn, totalIn, USAGE, withParts } from "./profile.js";
import { type PaidWork, secondsIn } from "./work.js";

type Counts = Record<string, number>;

export const NOTHING_BILLED: Billed = { input: 0 };
export const ROOTS = [...BILLING.roots, ...USAGE.roots, ...USAGE.input_only_roots];
const rootsIn = index(ROOTS, (path) => path);
const CACHE = ["cache_read", "cache_write"] as const;
const COUNTS = Object.entries({
  input: withParts(BILLING.input),
  cache_read: withParts(BILLING.cache_read),
  cache_write: withParts(BILLING.cache_write),
  output: outputIn,
});
const signsOfIncludedCache = selector(BILLING.includes_cache);
const DIMENSION_WITH_INPUT = /^((input|prompt|total)(_tokens)?|tokens)$/;
const TOKEN_DIMENSION =
  /^((input|prompt|output|completion|total)(_tokens)?|tokens|cache_read|cache_write(_1h)?)$/;

/** The dimensions that take a qualifier. */
const TOKENS = new Set([
  "input",
  "output",
  ...CACHE,
  ...DIMENSIONS.flatMap(({ name, from }) => (from ? [name] : [])),
]);
const MODEL_PATHS = ["model", "response.model", "message.model", "interaction.model", "modelVersion"];

/** A complete bill, without its qualifiers. */
export interface Items {
  units: Billed;
  /** The part of `units` that the provider has not reported. */
  guessed: Billed;
}

/** The billed units of one response, collected from its headers, its body or the events of its stream. */
export class Bill {
  /** The model that the response names. */
  model: string | undefined;
  /** The last object that has contributed counts. */
  usage: Record<string, unknown> | undefined;
  /** The duration of the audio that the response reports. */
  seconds: number | undefined;
  readonly #counts: Counts = {};
  readonly #counters: Counters;

  /** `headers` is undefined if there is no response. */
  constructor(
    headers: Headers | undefined,
    private readonly generates: boolean,
  ) {
    this.#counters = new Counters(headers);
    for (const [name, header] of Object.entries(BILLING.headers)) {
      const text = headers?.get(header) ?? "";
      if (/^\d{1,15}$/.test(text)) this.#counts[name] = Number(text);
    }
  }

  get counts(): Readonly<Counts> {
    return this.#counts;
  }

  get serviceTier(): string | undefined {
    return this.#counters.qualifiers[0];
  }

  get region(): string | undefined {
    return this.#counters.qualifiers[1];
  }

  /** `isBody` is true for a body that is no stream. */
  read(event: unknown, isBody: boolean): void {
    this.model ??= strings(event, ...MODEL_PATHS)[0];
    if (isBody) this.seconds ??= secondsIn(event);
    for (const root of rootsIn(event)) {
      for (const usage of select(event, root)) {
        const counts = split(usage, this.generates);
        if (!isObject(usage) || Object.keys(counts).length === 0) continue;
        if (USAGE.input_only_roots.includes(root)) delete counts.output;
        Object.assign(this.#counts, counts);
        this.usage = usage;
        this.#counters.read(event, usage);
        return;
      }
    }
    if (!isBody) return;
    this.#counters.read(event);
    // A transcription's usage has only a duration.
    this.usage ??= select(event, "usage").find(isObject);
  }

  /** Returns the complete bill, by the steps in `providers.md`. `tokens` are those to guess. */
  itemize(load: Load, work: PaidWork | undefined, tokens: Billed): Items {
    const units = { ...this.#counts };
    let guessed = tokens;
    if (work?.unit && total(units) === 0) {
      const amount = work.unit === "seconds" ? this.seconds : work.amount;
      guessed = amount === undefined ? { [work.unit]: work.guess ?? 0 } : {};
      units[work.unit] = amount ?? 0;
    }
    for (const { name, from, less = "" } of DIMENSIONS) {
      const counted = this.#counters.amounts.get(name);
      if (!counted) continue;
      const amount = Math.max(counted - (units[less] ?? 0), 0);
      units[name] = from ? Math.min(amount, units[from] ?? 0) : amount;
      if (from) units[from] = (units[from] ?? 0) - units[name];
    }
    for (const [name, amount] of Object.entries(guessed)) units[name] = (units[name] ?? 0) + amount;
    for (const [name, amount] of Object.entries(load))
      if (!TOKEN_DIMENSION.test(name)) units[name] ||= amount;
    return { units: positive(units), guessed: positive(guessed) };
  }

  /** Returns units under the names that are billed, such as `priority_input`. */
  qualified(units: Billed): Billed {
    const qualifiers = this.#counters.qualifiers.filter(Boolean);
    const named = (name: string) => (TOKENS.has(name) ? [...qualifiers, name].join("_") : name);
    return Object.fromEntries(Object.entries(units).map(([name, amount]) => [named(name), amount]));
  }
}

/** Returns true if the server accepts a bill of this size. */
export function fitsRelease(billed: Billed): boolean {
  return Object.keys(billed).length <= PAIRS_MAX && total(billed) < LOAD_MAX;
}

function positive(units: Billed): Billed {
  return Object.fromEntries(Object.entries(units).filter(([, amount]) => amount > 0));
}

/** Returns true if a load has dimensions, none of which are tokens. */
export function omitsTokens(load: Load): boolean {
  const names = Object.keys(load);
  return names.length > 0 && !names.some((name) => TOKEN_DIMENSION.test(name));
}

/** Returns true if a load has a dimension that the price of input or of output applies to. */
export function hasTokens(load: Load): boolean {
  return typeof load !== "number" && Object.keys(load).some((name) => /^(in|out)put(_tokens)?$/.test(name));
}

/** Returns true if a load has its own prices, and no dimension for the input. */
export function omitsInput(load: Load): boolean {
  const names = Object.keys(load);
  return names.length > 0 && !hasTokens(load) && !names.some((name) => DIMENSION_WITH_INPUT.test(name));
}

/** Returns the known counts of a usage object. */
function split(usage: unknown, generates: boolean): Counts {
  const counts: Counts = {};
  for (const [name, countIn] of COUNTS) {
    const units = countIn(usage);
    if (units !== undefined) counts[name] = units;
  }
  const reportedTotal = totalIn(usage);
  if (!generates && reportedTotal !== undefined && counts.output === undefined)
    counts.input ??= reportedTotal;
  if (counts.input === undefined) return counts;

  if (signsOfIncludedCache(usage).length > 0) {
    for (const name of CACHE) {
      if (counts[name] === undefined) continue;
      counts[name] = Math.min(counts[name], counts.input);
      counts.input -= counts[name];
    }
  }
  const { input, cache_read = 0, cache_write = 0, output = 0 } = counts;
  if (reportedTotal !== undefined)
    counts.output = Math.max(output, reportedTotal - (input + cache_read + cache_write));
  return counts;
}
