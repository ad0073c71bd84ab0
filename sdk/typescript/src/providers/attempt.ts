/** One HTTP attempt, without any I/O: turns a request and its response into the reports for their lease. */

import type { Billed, Feedback, Load, Resource } from "../types.js";
import { usageIn } from "./bedrock.js";
import { Bill, fitsRelease, hasTokens, type Items, NOTHING_BILLED, omitsInput, omitsTokens } from "./bill.js";
import type { Tokens } from "./caps.js";
import { dimensionsOf } from "./dimensions.js";
import { type Estimates, mirrorsProvider, needsUsage } from "./estimates.js";
import { longTokenQuota } from "./maximum.js";
import { ESTIMATE } from "./profile.js";
import { type Head, observe, type Quota, quotasInError, quotasInHeaders } from "./quotas.js";
import { classify, isOverload, statusOf } from "./rejections.js";
import type { Endpoint, Prompt } from "./request.js";
import { httpDate, MINUTE_MS } from "./times.js";
import { framingOf, Meter, type Used } from "./usage.js";
import type { PaidWork } from "./work.js";

/**
 * `eof`: the body was read to its end. `closed`: the application stopped reading. `broken`: the
 * transport failed. `unsent`: it failed before it sent anything.
 */
export type Ending = "eof" | "closed" | "broken" | "unsent";

export interface Plan {
  resource: string;
  endpoint: Endpoint;
  /** Undefined unless the request generates or embeds. */
  prompt: Prompt | undefined;
  work?: PaidWork | undefined;
  estimates: Estimates;
  load: Load;
  /** False if the application gave the load. */
  isEstimate: boolean;
  /** True if the lease has reserved more output than `load`. */
  isReserved?: boolean;
  /** True if the lease has a spend, or the application prices the request. */
  isPriced?: boolean;
  /** True if the application prices the request, which needs the usage whatever the load is. */
  hasCost?: boolean;
  /** The lane, if the request is priced or the lease has budgets. */
  billedLane?: string | undefined;
}

export interface AttemptReport {
  used: Used;
  /** The charge for the resource's limits, if that differs from `used`. */
  counted?: Load | undefined;
  /** The longest window to which `counted` applies, if the resource has a longer one. */
  countedWindowMs?: number | undefined;
  feedback: Feedback;
}

/** The fields of a release that decide its spend. */
export interface Charge {
  billed?: Billed | undefined;
  estimated_part?: Billed | undefined;
  estimated?: true | undefined;
  spend?: number;
}

const NOTHING: Used = { input: 0, output: 0 };

export class Attempt {
  /** Set if the body is of interest. */
  meter: Meter | undefined;
  /** Known after `finish`. */
  isOverloaded = false;
  /** Set for a priced request, unless it was rejected or not sent. */
  bill: Bill | undefined;
  readonly #countsTokens: boolean;
  /** True if the application gave a load of tokens, which must not be the price of a request without a prompt. */
  readonly #billsTokens: boolean;
  #response: (Head & { status: number }) | undefined;
  /** The quotas that have not been reported yet. */
  #quotas: Quota[] = [];
  #headQuotas: Quota[] = [];
  #reportedEarly = false;
  #ending: Ending | undefined;
  #result: Feedback = {};

  constructor(readonly plan: Plan) {
    const { endpoint, prompt, load, isEstimate, isPriced = false } = plan;
    this.#billsTokens = isPriced && !isEstimate && hasTokens(load);
    const isReported = this.#billsTokens || (isPriced && hasSeconds(load));
    this.#countsTokens = endpoint.mayHaveUsage && (prompt !== undefined || isEstimate || isReported);
  }

  /** Reads the head of the response. */
  receive(status: number, headers: Headers, clockMs = Date.now()): void {
    const { resource, endpoint, prompt, estimates, isEstimate, hasCost } = this.plan;
    const identified = estimates.identify(endpoint, headers);
    this.#response = {
      status,
      headers,
      resource,
      identified,
      nowMs: httpDate(headers.get("date")) || clockMs,
    };
    this.#quotas = quotasInHeaders(endpoint.provider, this.#response);
    this.#headQuotas = [...this.#quotas];
    if (isEstimate && prompt) estimates.checkReservation(endpoint, prompt, status, this.#quotas);

    if (status >= 200 && status < 300) {
      const type = headers.get("content-type")?.toLowerCase() ?? "";
      const framing = framingOf(type);
      const isReadable = prompt !== undefined || framing !== "body" || type.includes("json");
      this.#openBill(headers);
      if ((this.#countsTokens || (hasCost && endpoint.mayHaveUsage)) && isReadable) {
        this.meter = new Meter(endpoint, status, framing, this.bill);
        Object.assign(this.meter.reported, usageIn(headers));
      }
    } else if (status >= 400) {
      this.meter = new Meter(endpoint, status);
    }
  }

  #openBill(headers: Headers | undefined): void {
    if (this.plan.isPriced) this.bill = new Bill(headers, this.plan.endpoint.kind === "generate");
  }

  /**
   * Returns true, once, when it is time for `earlyReport`. Headers wait for a correction of the
   * load that is about to follow, because the server orders the two only within one request.
   */
  takeEarlyTurn(): boolean {
    const { meter } = this;
    if (this.#reportedEarly || !this.#response || this.#response.status >= 300) return false;
    const waits = meter && (!meter.isStream || (this.plan.endpoint.format?.input_first && !meter.started));
    this.#reportedEarly = !waits;
    return this.#reportedEarly;
  }

  /** Returns the headers, and an input that is far above the load's. `view` is the resource, if it is known. */
  earlyReport(view: Resource | undefined): AttemptReport {
    const { endpoint, load } = this.plan;
    const input = (endpoint.format?.input_first && this.meter?.reported.input) || 0;
    const excess = input - (typeof load === "number" ? load : (load.input ?? Infinity));
    const used = excess > ESTIMATE.early_input_excess ? { input, output: 0 } : {};
    return { used, feedback: observations(this.#quotas.splice(0), view) };
  }

  /** Classifies the response and learns from its usage. Call once. */
  finish(ending: Ending): void {
    const { endpoint, prompt, estimates, isEstimate } = this.plan;
    const { meter } = this;
    const response = this.#response;
    meter?.finish(ending === "eof");
    // A stream that breaks off after its last event has lost nothing.
    this.#ending = meter?.finished ? "eof" : ending;
    const error = meter?.error;
    const status = error && response && response.status < 400 ? statusOf(error) : (response?.status ?? 0);

    if (response) this.isOverloaded = isOverload(status, response.headers);
    if (response && status >= 400) this.#result = classify(endpoint.provider, status, response, error);
    else if (!response || this.#ending === "broken") this.#result = { outcome: "failed" };
    else if (meter && prompt && isEstimate)
      estimates.learn(endpoint, prompt, meter.usage, this.plan.billedLane);
    if (status < 300 && isEstimate && prompt) {
      const input = Math.min(prompt.measured, meter?.reported.input || prompt.measured);
      estimates.checkReservation(endpoint, prompt, status, this.#headQuotas, input);
    }
    if (status === 429) this.#quotas = [...quotasInError(error), ...this.#quotas];
    if (!response && ending !== "unsent") this.#openBill(undefined);
    if (this.#wasRejected) this.bill = undefined;
  }

  /** Returns the report for the release. The outcome `ok` is the default, and is left out. */
  finalReport(view: Resource | undefined): AttemptReport {
    const report = this.#reported(view);
    const guess = this.#guess(view);
    if (!guess) return report;
    // The load may be a reservation. The limits keep it, as the provider does, but it must not become the usage.
    const load = this.plan.load as Tokens;
    const { input = load.input, output = load.output } = report.used;
    const charge = input === guess.input && output === guess.output ? undefined : { input, output };
    return { ...report, used: guess, counted: report.counted ?? charge };
  }

  get #isUsageKnown(): boolean {
    if (this.plan.load === 1) return true;
    if (!this.plan.prompt) return !this.meter?.isStream || this.meter.finished || this.meter.hasCounts;
    if (!this.#response) return this.#ending === "unsent";
    return this.#response.status >= 300 || this.#wasRejected || this.meter?.hasFinalUsage === true;
  }

  /** True if the provider has throttled the request before any usage or text. */
  get #wasRejected(): boolean {
    return this.outcome === "throttled" && this.meter?.reported.input === undefined && !this.meter?.produced;
  }

  /** Returns the most likely usage where a bill or a report needs it, by "Unknown usage" in `providers.md`. */
  #guess(view: Resource | undefined): Tokens | undefined {
    const { prompt, isEstimate, billedLane } = this.plan;
    if (!prompt || !isEstimate || this.#isUsageKnown) return undefined;
    if (billedLane === undefined && !view?.usage_days) return undefined;
    return prompt.background && prompt.maximum ? undefined : this.#likelyUsage(prompt);
  }

  #likelyUsage(prompt: Prompt): Tokens {
    const { meter } = this;
    const { endpoint, estimates, billedLane } = this.plan;
    const input = meter?.reported.input ?? estimates.guessInput(endpoint, prompt, billedLane);
    if (endpoint.kind !== "generate") return { input, output: 0 };
    if (meter && (meter.hasCounts || meter.error || (meter.finished && meter.text))) {
      return { input, output: meter.produced };
    }
    return { input, output: estimates.guessOutput(endpoint, prompt, billedLane, meter?.text ?? 0) };
  }

  /** Returns the report that the response itself gives. */
  #reported(view: Resource | undefined): AttemptReport {
    const feedback = { ...this.#result, ...observations(this.#quotas, view) };
    if (this.#isUncounted || (this.#billsTokens && this.plan.endpoint.isFree))
      return { used: NOTHING, feedback };
    const counted = this.#arrivalCharge(view);
    const countedWindowMs = counted && view && longTokenQuota(view) ? MINUTE_MS : undefined;
    if (counted && !countedWindowMs && !needsUsage(view)) return { used: counted, feedback };
    const used = this.#countsTokens ? this.#used() : {};
    const isEmpty = !this.plan.prompt && !used.input && !used.output;
    return {
      used: isEmpty ? {} : used,
      counted: counted ?? this.#weighted(used, view),
      countedWindowMs,
      feedback,
    };
  }

  /** Returns the usage as a provider counts it that weighs output, if the limits follow that. */
  #weighted({ input, output }: Used, view: Resource | undefined): Tokens | undefined {
    const { prompt, load, isEstimate } = this.plan;
    if (!prompt || prompt.weight === 1 || !isEstimate || !output || !view || !mirrorsProvider(view))
      return undefined;
    return {
      input: input ?? (load as Tokens).input,
      output: prompt.weight * Math.min(output, ESTIMATE.sample_max),
    };
  }

  /** True if the provider has not counted a plain request, and no budget or price would miss its load. */
  get #isUncounted(): boolean {
    const { endpoint, load, billedLane } = this.plan;
    const isFree = endpoint.provider.uncounted?.includes(this.#response?.status ?? 0) === true;
    return isFree && load === 1 && billedLane === undefined;
  }

  /** Returns the amounts of the release, by "The bill" in `providers.md`. Call after `finish`. */
  charge(): Charge {
    const { bill, plan } = this;
    const estimated = this.#isUsageKnown ? undefined : true;
    if (!plan.isPriced) return { estimated };
    if (!this.#response && this.#ending === "unsent") return { billed: NOTHING_BILLED, spend: 0 };
    if (!bill || (this.#billsTokens && plan.endpoint.isFree)) return { billed: NOTHING_BILLED };
    if (!this.#isItemized(bill)) return { estimated };

    const { units, guessed } = this.#itemize(bill);
    const billed = { ...NOTHING_BILLED, ...bill.qualified(units) };
    if (!fitsRelease(billed)) return { estimated: true };
    // Without a response, even the fee is in doubt.
    if (!this.#response) return { billed, estimated };
    if (Object.keys(guessed).length > 0) return { billed, estimated_part: bill.qualified(guessed) };
    return { billed, estimated_part: estimated && NOTHING_BILLED };
  }

  /** Returns false if the prices apply to the load, or to `used`. */
  #isItemized({ counts }: Bill): boolean {
    const { load, prompt, isEstimate } = this.plan;
    const isGiven = !isEstimate && Object.keys(load).length > 0;
    // A resource has prices for the parts of its loads, so another kind of load may come without a price for input.
    if (typeof load === "number" || (isGiven && !hasTokens(load))) return false;
    // The application's load pays for a request without a prompt or usage, such as a new batch.
    if (!prompt) return this.#response !== undefined && (!isGiven || Object.values(counts).some(Boolean));
    if (isEstimate || this.#runsInBackground) return true;
    return counts.input !== undefined && !(isGiven && this.keepsLoad);
  }

  /** Returns the units that the application prices. `used` is the amount that the server would price without a bill. */
  itemsForCost(bill: Bill, used: Load): Items {
    const { load, prompt, work } = this.plan;
    const hasUnits = (prompt ?? work?.unit) !== undefined || Object.values(bill.counts).some(Boolean);
    // A load of another kind has none of these units, which would make the request free.
    const isComplete = this.#isItemized(bill) || (hasUnits && !hasTokens(load));
    return isComplete ? this.#itemize(bill) : { units: dimensionsOf(used), guessed: {} };
  }

  /** Returns the complete bill, with a guess for the tokens that the response has not reported. */
  #itemize(bill: Bill): Items {
    const { load, prompt, work } = this.plan;
    const { input, output = 0 } = bill.counts;
    const text = this.meter?.text ?? 0;
    if (this.#runsInBackground) {
      const given = typeof load === "number" ? {} : load;
      const most = Math.max(prompt?.maximum ?? 0, text, given.output ?? 0);
      const guessed = input === undefined ? (given.input ?? prompt?.measured ?? 0) : 0;
      return bill.itemize(load, work, { input: guessed, output: most });
    }
    const guess = input === undefined && !this.meter?.hasFinalUsage && prompt && this.#likelyUsage(prompt);
    const tokens = guess ? { ...guess, output: Math.max(guess.output - output, 0) } : { output: text };
    return bill.itemize(load, work, tokens);
  }

  /** True if the provider may generate up to the maximum, and will never report that to this request. */
  get #runsInBackground(): boolean {
    const { meter, plan } = this;
    return (
      Boolean(plan.prompt?.background && plan.prompt.maximum) &&
      !meter?.error &&
      meter?.reported.output === undefined
    );
  }

  /**
   * Returns the `used` of a priced success whose load is its usage. The server would take a release without
   * a report for an estimate. `load` is the plan's, in the application's spelling.
   */
  repeated(load: Load): Load | undefined {
    const { endpoint, prompt, work, isEstimate } = this.plan;
    const isEmpty = typeof load === "object" && Object.keys(load).length === 0;
    if (!this.bill || this.outcome || isEmpty) return undefined;
    if (!endpoint.format || load === 1) return load;
    if (prompt || isEstimate || !omitsTokens(load)) return undefined;
    const seconds = work?.unit === "seconds" ? this.bill.seconds : undefined;
    return seconds !== undefined && hasSeconds(load) ? { ...load, seconds } : load;
  }

  /**
   * True if the release must not report less than the load. The text omits hidden reasoning, so it
   * cannot lower a load that the application gave as an upper bound.
   */
  get keepsLoad(): boolean {
    return this.plan.isPriced === true && !this.plan.isEstimate && this.#lacksCount;
  }

  /** Yields the reasons why the lease may have used more than it is charged. */
  *warnings(): Generator<string> {
    const { meter } = this;
    const { resource, prompt, load, isPriced, billedLane } = this.plan;
    if (!this.#response || this.#response.status >= 300 || this.outcome) return;
    if (isPriced && prompt && omitsInput(load))
      yield `input is not billed on ${resource}. Add "input" to the load.`;
    if (this.#lacksCount && billedLane !== undefined) {
      const amount = isPriced ? "spend" : "charge to budgets";
      yield `a response for ${resource} has no usage, so its ${amount} is an estimate.`;
    } else if (this.#lacksCount && !meter?.hasCounts && !meter?.text) {
      yield `a response for ${resource} has no usage; its load stays charged.`;
    }
  }

  /** True if the successful response to a prompt has finished without the provider's count. */
  get #lacksCount(): boolean {
    const { meter, plan } = this;
    if (!plan.prompt || !meter?.finished || this.outcome) return false;
    return meter.reported[plan.endpoint.kind === "generate" ? "output" : "input"] === undefined;
  }

  /** Known after `finish`. Undefined stands for `ok`. */
  get outcome(): Feedback["outcome"] {
    return this.#result.outcome;
  }

  /** Returns what the provider has charged a successful request on arrival, if the limits follow that. */
  #arrivalCharge(view: Resource | undefined): Tokens | undefined {
    const { endpoint, prompt, estimates, isEstimate } = this.plan;
    const isServed = this.#response && this.#response.status < 300 && !this.meter?.error;
    return isServed && isEstimate && prompt ? estimates.arrivalCharge(endpoint, prompt, view) : undefined;
  }

  /** Returns the tokens that the request has used, by the table "Used" in `providers.md`. */
  #used(): Used {
    const { load } = this.plan;
    if (!this.#response) return this.#ending === "unsent" ? NOTHING : {};
    const { meter } = this;
    const [{ status }, input, produced] = [this.#response, meter?.reported.input, meter?.produced ?? 0];
    if ((status >= 300 && status < 500) || this.#wasRejected) return NOTHING;
    if (status >= 500 || meter?.error) return { input, output: produced };

    if (!meter?.isStream || meter.finished) return meter?.usage ?? {};
    // The provider may have generated more than has passed, such as reasoning.
    const charged = typeof load === "number" ? 0 : (load.output ?? 0);
    const isKnown = meter.reported.output !== undefined || this.#ending === "broken" || produced > charged;
    return { input, output: isKnown ? produced : undefined };
  }
}

function hasSeconds(load: Load): load is Billed {
  return typeof load === "object" && "seconds" in load;
}

function observations(quotas: Quota[], view: Resource | undefined): Feedback {
  const observed = observe(quotas, view?.limits ?? {});
  return Object.keys(observed).length > 0 ? { observed } : {};
}
