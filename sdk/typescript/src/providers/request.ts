/** A request as its provider sees it: its endpoint, its model and the size of its prompt. */

import { isObject } from "../validate.js";
import { modelIn, outputWeight } from "./bedrock.js";
import type { Body } from "./body.js";
import { counts, select, strings } from "./paths.js";
import {
  BILLING,
  decodedPath,
  ESTIMATE,
  type Format,
  formatOf,
  type Provider,
  type Reservation,
  tokens,
  USAGE,
} from "./profile.js";
import { sizeOf } from "./size.js";
import { type PaidWork, WORK_RULES, type WorkRule, workOf } from "./work.js";

/** The properties of a request that its estimate depends on. */
export interface Prompt {
  /** The tokens in the request's text. */
  measured: number;
  /** The most output tokens, over all choices. */
  maximum: number | undefined;
  cached: boolean;
  hiddenInput: boolean;
  /** True if the provider continues to generate after the response has ended. */
  background?: boolean;
  /** The times that each output token counts against the provider's quotas. */
  weight: number;
}

export class Endpoint {
  readonly format: Format | undefined;
  readonly kind: "generate" | "embed" | undefined;
  readonly mayHaveUsage: boolean;
  /** True if the provider bills no tokens for it. */
  readonly isFree: boolean;
  /** True if it does not count against its model's quotas. */
  readonly isLimitedSeparately: boolean;
  /** The profile's rule for reserving the maximum output. */
  readonly reservation: Reservation | undefined;
  readonly #path: string;
  readonly #workRules: readonly WorkRule[];

  constructor(
    readonly provider: Provider,
    readonly method: string,
    readonly url: URL,
  ) {
    this.#path = decodedPath(url);
    const is = (ends: string[] = []) => this.isPostTo(ends);
    this.format = formatOf(provider);
    const kind = (["generate", "embed"] as const).find((each) => is(this.format?.[each]));
    this.kind = kind && !is(ESTIMATE.not_prompts) ? kind : undefined;
    this.mayHaveUsage = method === "POST" && this.format !== undefined && !is(USAGE.not_after);
    this.isFree = this.format !== undefined && !this.kind && (method !== "POST" || is(BILLING.free_after));
    this.isLimitedSeparately = is(provider.limited_separately);
    this.reservation = provider.reserves?.find(({ path }) => is([path]));
    this.#workRules = WORK_RULES.filter(({ paths }) => is(paths));
  }

  /** Returns true for a POST whose path has one of these ends. A final `/*` stands for any last segment. */
  isPostTo(ends: readonly string[]): boolean {
    return this.method === "POST" && ends.some((end) => endsWith(this.#path, end));
  }

  /** Returns true if the request makes a model work, or is paid for otherwise. */
  generates(body: Body): boolean {
    return (
      this.kind !== undefined || this.isPostTo(this.format?.starts ?? []) || this.work(body) !== undefined
    );
  }

  get #outlasts(): boolean {
    return this.isPostTo(this.format?.outlasts ?? []);
  }

  /** True if `work` depends on the body. */
  get hasWorkInBody(): boolean {
    return this.#outlasts || this.#workRules.some(({ model, unit }) => model ?? unit);
  }

  /** Returns the paid work that the load of a request does not show. */
  work(body: Body): PaidWork | undefined {
    const listed = this.#workRules.length > 0 && workOf(this.#workRules, this.model(body), body);
    if (listed) return listed;
    const { json } = body;
    // Only a stream lasts until the work has ended, and reports its usage.
    if (this.#outlasts) return isObject(json) && json.stream === true ? undefined : { pricedBy: ["one"] };
    const isBackground = this.kind === "generate" && isObject(json) && json[BILLING.background_key] === true;
    return isBackground && !this.#maximum(json) ? { pricedBy: [] } : undefined;
  }

  /** Returns the model that the request names. */
  model({ json, formModel }: Body): string | undefined {
    if (this.method !== "POST") return undefined;
    for (const marker of this.provider.model_after ?? ESTIMATE.model_after) {
      const name = this.#path.split(marker)[1]?.split(/[/:]/)[0];
      if (name && !(marker === "/models/" && ESTIMATE.not_models.includes(name))) return name;
    }
    return strings(json, "model")[0] || formModel || modelIn(this.#path);
  }

  /** Returns the output that `reservation` charges beside this many tokens of input. */
  reservedOutput({ maximum = 0 }: Prompt, input: number): number {
    if (!this.reservation) return 0;
    return this.reservation.rule === "sum" ? maximum : Math.max(maximum - input, 0);
  }

  /** Measures a request that generates or embeds. */
  prompt(body: Body): Prompt | undefined {
    const { format, kind, provider } = this;
    if (!format || !kind) return undefined;
    const { json, bytes } = body;
    const weight = outputWeight(this.url.hostname, this.#path, () => this.model(body));
    if (!isObject(json))
      return { measured: tokens(bytes), maximum: undefined, cached: false, hiddenInput: false, weight };

    const size = sizeOf(json, format);
    return {
      measured: tokens(size.bytes),
      maximum: this.#maximum(json),
      cached: !provider.counts_cached && size.marked,
      hiddenInput: select(json, ...format.hidden_input).length > 0,
      background: json[BILLING.background_key] === true,
      weight,
    };
  }

  #maximum(json: unknown): number | undefined {
    const positive = (paths: string[] = []) => counts(json, ...paths).find(Boolean);
    const maximum = positive(this.format?.max_output);
    return maximum && Math.min(maximum * (positive(this.format?.choices) ?? 1), Number.MAX_SAFE_INTEGER);
  }
}

function endsWith(path: string, end: string): boolean {
  if (!end.endsWith("/*")) return path.endsWith(end);
  const last = path.lastIndexOf("/") + 1;
  return last < path.length && path.endsWith(end.slice(0, -1), last);
}
