/** `rq.fetch`: a `fetch` function that holds one lease for each HTTP attempt. */

import { type Deployment, membersOf } from "./deployments.js";
import { urlOf } from "./install.js";
import type { Context } from "./job.js";
import { LimitedRequest, type Policy } from "./limited-request.js";
import { marksOf, NO_MARKS, sendMarked } from "./marks.js";
import { REQUEST_OPTIONS, scopeOf } from "./options.js";
import { exampleOf, uses } from "./placeholders.js";
import { providerNamed } from "./providers/profile.js";
import { snapshot } from "./snapshot.js";
import type { Cost, Load, RequestOptions } from "./types.js";
import { checkFunction, checkOptions, checkResource, invalid, isObject } from "./validate.js";

export type Fetch = (input: string | URL | Request, init?: RequestInit) => Promise<Response>;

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
    | "github"
    | "http"
    | undefined;
  /** Replaces the estimated load. `body` is the parsed JSON body, if there is one. */
  load?: Load | ((request: { method: string; url: URL; body: unknown }) => Load) | undefined;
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

/** A limited `fetch` that sends through `inner`, unless its options name another function. */
export type Layer = (inner: Fetch, ...request: Parameters<Fetch>) => Promise<Response>;

/** @internal */
export function limitedFetch(
  context: Context,
  target: string | Readonly<Record<string, Deployment>>,
  settings: FetchOptions,
  isInstalled = false,
): Layer {
  checkOptions(settings, OPTIONS);
  const members = isObject(target) ? membersOf(target) : [];
  const templates = isObject(target) ? Object.keys(target) : [checkTemplate(target)];
  const { provider, load, cost, fetch: customFetch, isolate, ignoreHeaders, ...defaults } = settings;
  const policy: Policy = {
    ...{ context, templates, members, load, isolate, ignoreHeaders, isInstalled },
    cost: cost === undefined ? undefined : checkFunction("cost", cost),
    provider: provider === undefined ? undefined : providerNamed(provider),
    defaults: scopeOf(defaults),
    usesModel: templates.some((template) => uses(template, "model")),
  };

  const layer: Layer = async (inner, address, maybeInit) => {
    const url = new URL(urlOf(address));
    const outer = marksOf(maybeInit ?? {}, isInstalled ? url.href : undefined) ?? NO_MARKS;
    if (outer.layers.includes(layer)) return inner(address, maybeInit);
    const marks = { ...outer, layers: [...outer.layers, layer] };
    const [input, init] = [address instanceof URL ? url : address, snapshot(maybeInit ?? {})];
    const next = customFetch ?? inner;
    // The OpenAI and Anthropic SDKs fetch `data:,` to test for FormData support.
    if (!url.protocol.startsWith("http")) return sendMarked(next, input, init, marks);
    return new LimitedRequest(policy, { input, init, url }).send(next, marks);
  };
  return layer;
}

function checkTemplate(template: string): string {
  if (Array.isArray(template)) throw invalid("pool", template, "{ resource: { baseURL, headers }, ... }");
  checkResource(typeof template === "string" ? exampleOf(template) : template);
  return template;
}
