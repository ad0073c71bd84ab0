/** `rq.fetch`: a `fetch` function that holds one lease for each HTTP attempt. */

import { type Deployment, membersOf } from "./deployments.js";
import { urlOf } from "./install.js";
import type { Context } from "./job.js";
import { LimitedRequest, type Policy } from "./limited-request.js";
import { marksOf, NO_MARKS, sendMarked } from "./marks.js";
import { REQUEST_OPTIONS, scopeOf } from "./options.js";
import { checkTemplate } from "./placeholders.js";
import { providerNamed } from "./providers/profile.js";
import { passOn } from "./sender.js";
import { snapshot } from "./snapshot.js";
import type { Cost, Load, RequestOptions } from "./types.js";
import { checkFunction, checkOptions, invalid, isObject } from "./validate.js";

export type Fetch = (input: string | URL | Request, init?: RequestInit) => Promise<Response>;

/** A request, as the functions that choose its load and its resource see it. */
export interface RequestView {
  method: string;
  url: URL;
  /** The parsed JSON body, if there is one. */
  body: unknown;
}

/**
 * Returns the resource of a request, in which `{model}` and `{lane}` are filled, or nothing for no lease. `model` is
 * the one that the request names, and otherwise `unknown` if the request generates. It cannot be `async`.
 */
export type ResourceFunction = (request: RequestView, model: string | undefined) => string | null | undefined;

export interface FetchOptions extends RequestOptions {
  /** Default: detected from the URL and the SDK. */
  provider?:
    | "openai"
    | "azure"
    | "anthropic"
    | "bedrock"
    | "gemini"
    | "groq"
    | "cohere"
    | "mistral"
    | "github"
    | "http"
    | undefined;
  /** Replaces the estimated load. */
  load?: Load | ((request: RequestView) => Load) | undefined;
  /** Prices each request, in place of the resource's prices. Those still decide the reservation. */
  cost?: Cost | undefined;
  /** Sends the request. Default: the global `fetch`. */
  fetch?: Fetch | undefined;
  /** In a pool, another origin gets only protocol and tracing headers and parameters, unless this is false. */
  isolate?: boolean | undefined;
  /** Removes the `RateQueue-*` headers without obeying them, for requests that others control. */
  ignoreHeaders?: boolean | undefined;
}

const OPTIONS = ["provider", "load", "cost", "fetch", "isolate", "ignoreHeaders", ...REQUEST_OPTIONS];

/**
 * A limited `fetch` that sends through `inner`, unless its options name another function. `derived` is the
 * request's URL on its provider's global host, if `install` has matched that.
 */
export type Layer = (
  inner: Fetch,
  input: Parameters<Fetch>[0],
  init: RequestInit | undefined,
  derived?: URL,
) => Promise<Response>;

/** A resource name, a function that returns one, or a pool of deployments by resource name. */
export type FetchTarget = string | ResourceFunction | Readonly<Record<string, Deployment>>;

/** @internal */
export function limitedFetch(
  context: Context,
  target: FetchTarget,
  settings: FetchOptions,
  isInstalled = false,
): Layer {
  checkOptions(settings, OPTIONS);
  const members = isObject(target) ? membersOf(target) : [];
  if (Array.isArray(target)) throw invalid("pool", target, "{ resource: { baseURL, headers }, ... }");
  const resource =
    typeof target === "function" ? target : isObject(target) ? Object.keys(target) : [checkTemplate(target)];
  const { provider, load, cost, fetch: customFetch, isolate, ignoreHeaders, ...defaults } = settings;
  const policy: Policy = {
    ...{ context, resource, members, load, isolate, ignoreHeaders, isInstalled },
    cost: cost === undefined ? undefined : checkFunction("cost", cost),
    provider: provider === undefined ? undefined : providerNamed(provider),
    defaults: scopeOf(defaults),
  };

  const layer: Layer = async (inner, address, maybeInit, derived) => {
    const url = new URL(urlOf(address));
    const outer = marksOf(maybeInit ?? {}, isInstalled ? url.href : undefined) ?? NO_MARKS;
    if (outer.layers.includes(layer))
      return passOn(inner, { input: address, init: snapshot(maybeInit ?? {}), url }, outer);
    const marks = { ...outer, layers: [...outer.layers, layer] };
    const [input, init] = [address instanceof URL ? url : address, snapshot(maybeInit ?? {})];
    const next = customFetch ?? inner;
    // The OpenAI and Anthropic SDKs fetch `data:,` to test for FormData support.
    if (!url.protocol.startsWith("http")) return sendMarked(next, input, init, marks);
    return new LimitedRequest(policy, { input, init, url }, derived).send(next, marks);
  };
  return layer;
}
