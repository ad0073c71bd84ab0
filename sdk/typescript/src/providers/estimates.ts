/**
 * Estimates of what a provider will count, which learn from the responses of one resource.
 *
 * Requests are grouped into classes by size, caching and hidden input, so that one kind of workload
 * does not distort the estimates of another. The estimates err low: usage and headers correct an
 * underestimate, but an overestimate keeps other requests waiting for as long as its own runs.
 */

import { windowOf } from "../durations.js";
import { Recent } from "../recent.js";
import { now } from "../time.js";
import type { Limit, Resource } from "../types.js";
import { type Caps, capped, capsOfLimits, capsOfRejection, type Excess, type Tokens } from "./caps.js";
import { confirms, lacksTokens, refutes, suggests } from "./evidence.js";
import { smallCap } from "./maximum.js";
import { ESTIMATE, isWithin } from "./profile.js";
import type { Quota } from "./quotas.js";
import type { Endpoint, Prompt } from "./request.js";
import { DAY_MS } from "./times.js";
import type { Used } from "./usage.js";

/** Time for which the capacity from a rejection applies. */
const REJECTION_MS = 60_000;

/** The latest samples of one quantity. */
class Series {
  readonly #values: number[];

  constructor(first: number) {
    this.#values = [first];
  }

  add(value: number): void {
    if (this.#values.push(value) > ESTIMATE.samples) this.#values.shift();
  }

  /** The mean without the largest sample, so that a single outlier has no effect. */
  get level(): number {
    const [largest, others] = [Math.max(...this.#values), this.#values.length - 1];
    const sum = this.#values.reduce((total, value) => total + value);
    return others === 0 ? largest : Math.floor((sum - largest) / others);
  }
}

/** The counted input per thousand measured tokens, and the output. */
type Samples = { permille: Series; output: Series };

export class Estimates {
  /** True once the provider has rejected `stream_options`, and has served the same request without it. */
  rejectsStreamUsage = false;
  readonly #classes = new Map<string, Samples>();
  /** The samples of each class by lane, which keep one tenant's long conversations out of another's bill. */
  readonly #lanes = new Recent<Samples>(ESTIMATE.lane_series_max);
  #identified = false;
  /** Undefined until the provider's headers have shown it. */
  #countsMaximum: boolean | undefined;
  /** True after a 429 for tokens. To count only the prompt may have been too little, so the estimates are cautious. */
  #hasRunOut = false;
  #rejection: { until: number; caps: Caps } = { until: -Infinity, caps: {} };

  /**
   * Returns the capped load of a request. `view` is the resource, if it is known. Otherwise it is assumed
   * to have a small cap, unless `isCautious` is false.
   */
  load(endpoint: Endpoint, prompt: Prompt, view: Resource | undefined, isCautious = true): Tokens {
    const charge = this.arrivalCharge(endpoint, prompt, view);
    if (charge && !isBilled(view)) return charge;
    const { permille, output } = this.#classOf(endpoint, prompt);
    const expected = endpoint.kind === "generate" ? Math.min(output.level, prompt.maximum ?? Infinity) : 0;
    const load = {
      input: Math.ceil((prompt.measured * permille.level) / 1000),
      output: Math.max(expected, this.#reserved(endpoint, prompt, view, isCautious)),
    };
    return capped(load, view ? capsOfLimits(view.limits) : this.rejectedCaps);
  }

  /** Returns what the provider charges on arrival and never corrects, unless the limits need the real usage. */
  arrivalCharge(endpoint: Endpoint, prompt: Prompt, view: Resource | undefined): Tokens | undefined {
    if (prompt.weight > 1 || (this.#hasRunOut && this.#countsMaximum === false)) return undefined;
    const isOnArrival = endpoint.reservation?.on_arrival && this.identify(endpoint);
    if (!view || !isOnArrival || !mirrorsProvider(view)) return undefined;
    const charge = { input: prompt.measured, output: this.#reserved(endpoint, prompt, view) };
    return capped(charge, capsOfLimits(view.limits));
  }

  /** Returns the input to report for a response that has none. `lane` is undefined if the lease has no bill. */
  guessInput(endpoint: Endpoint, prompt: Prompt, lane: string | undefined): number {
    return Math.ceil((prompt.measured * this.#samplesOf(endpoint, prompt, lane).permille.level) / 1000);
  }

  /** Returns the output to bill for an unfinished response, of which `text` tokens have passed. */
  guessOutput(endpoint: Endpoint, prompt: Prompt, lane: string | undefined, text: number): number {
    return Math.min(Math.max(text, this.usualOutput(endpoint, prompt, lane)), prompt.maximum ?? Infinity);
  }

  usualOutput(endpoint: Endpoint, prompt: Prompt, lane: string | undefined): number {
    return this.#samplesOf(endpoint, prompt, lane).output.level;
  }

  learn(endpoint: Endpoint, prompt: Prompt, { input, output }: Used, lane?: string): void {
    if (input === undefined && output === undefined) return;
    const own = this.#samplesOf(endpoint, prompt, lane);
    if (lane !== undefined) this.#lanes.set(laneKey(endpoint, prompt, lane), own);
    for (const samples of new Set([this.#classOf(endpoint, prompt), own])) {
      if (input !== undefined && prompt.measured > 0)
        samples.permille.add(Math.floor((1000 * Math.min(input, ESTIMATE.sample_max)) / prompt.measured));
      if (output !== undefined) samples.output.add(Math.min(output, ESTIMATE.sample_max));
    }
  }

  /** Returns true if the server is the profile's own provider, and not merely compatible with it. */
  identify({ provider: { identity }, url }: Endpoint, headers?: Headers): boolean {
    if (!identity || isWithin(url.hostname, identity.host)) return true;
    this.#identified ||= headers?.has(identity.header) ?? false;
    return this.#identified;
  }

  /** Learns whether the provider counts the maximum. `input` is the least that it can have counted. */
  checkReservation(endpoint: Endpoint, prompt: Prompt, status: number, quotas: Quota[], input = 0): void {
    if (!endpoint.reservation) return;
    this.#hasRunOut ||= status === 429 && lacksTokens(prompt, quotas);
    if (status === 429 && confirms(endpoint, prompt, quotas)) this.#countsMaximum = true;
    if (status < 200 || status >= 300) return;
    if (refutes(endpoint, prompt, quotas, input)) this.#countsMaximum = false;
    else if (suggests(endpoint, prompt, quotas)) this.#countsMaximum ??= true;
  }

  /** Keeps the capacity that a rejection names, for use while the resource cannot be read. */
  noteRejection(excess: Excess, load: Tokens): void {
    const caps = { ...this.rejectedCaps, ...capsOfRejection(excess, load) };
    this.#rejection = { until: now() + REJECTION_MS, caps };
  }

  get rejectedCaps(): Caps {
    return now() < this.#rejection.until ? this.#rejection.caps : {};
  }

  #classOf(endpoint: Endpoint, prompt: Prompt): Samples {
    const key = classKey(endpoint, prompt);
    const samples = this.#classes.get(key) ?? firstSamples(prompt);
    this.#classes.set(key, samples);
    return samples;
  }

  /** Returns the samples of a lane, or without one those of the whole class. */
  #samplesOf(endpoint: Endpoint, prompt: Prompt, lane: string | undefined): Samples {
    if (lane === undefined) return this.#classOf(endpoint, prompt);
    return this.#lanes.get(laneKey(endpoint, prompt, lane)) ?? firstSamples(prompt);
  }

  #reserved(endpoint: Endpoint, prompt: Prompt, view: Resource | undefined, isCautious = true): number {
    const mayOverrun = view ? smallCap(view, prompt.maximum ?? 0) !== undefined : isCautious;
    const isAssumed = this.#hasRunOut || !endpoint.reservation?.doubtful || mayOverrun;
    const reserves = this.#countsMaximum ?? (isAssumed && this.identify(endpoint));
    return reserves ? endpoint.reservedOutput(prompt, prompt.measured) : 0;
  }
}

function classKey({ kind }: Endpoint, { measured, cached, hiddenInput }: Prompt): string {
  const size = ESTIMATE.size_classes.filter((bound) => bound <= measured).length;
  return [kind, cached, hiddenInput, size].join();
}

function laneKey(endpoint: Endpoint, prompt: Prompt, lane: string): string {
  return `${classKey(endpoint, prompt)} ${lane}`;
}

function firstSamples({ cached }: Prompt): Samples {
  const permille = new Series(cached ? ESTIMATE.initial_cached_permille : ESTIMATE.initial_permille);
  return { permille, output: new Series(ESTIMATE.initial_output) };
}

/** Returns true for a resource whose budgets or prices need the real tokens. */
function isBilled(view: Resource | undefined): boolean {
  return [view?.budgets, view?.shadow_budgets, view?.prices].some(
    (each) => Object.keys(each ?? {}).length > 0,
  );
}

/** Returns true for a resource that bills or records the real usage, whatever the provider's quota counts. */
export function needsUsage(view: Resource | undefined): boolean {
  return isBilled(view) || Boolean(view?.usage_days);
}

/** Returns true for an adaptive resource without budgets, prices or limits beyond a preset's. */
export function hasOnlyProviderQuotas(view: Resource | undefined): boolean {
  if (!view?.feedback?.adaptive || isBilled(view)) return false;
  return Object.entries(view.limits).every(
    ([name, { kind }]) => kind === "rate" && /^(rpm|[io]?tpm)$/.test(name),
  );
}

/** Returns false for a resource whose limits need the real tokens. */
export function mirrorsProvider({ feedback, limits }: Resource): boolean {
  const isMirror = (limit: Limit) =>
    limit.kind !== "rate" ||
    (["one", "load"].includes(limit.cost ?? "load") && (windowOf(limit) ?? 0) <= DAY_MS);
  return feedback?.adaptive === true && Object.values(limits).every(isMirror);
}
