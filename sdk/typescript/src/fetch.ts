/** `rq.fetch`: a `fetch` function that holds one lease for each HTTP attempt. */

import { applyControls, CONTROL_HEADERS } from "./controls.js";
import { addressed, type Deployment, membersOf } from "./deployments.js";
import {
  AuthError,
  Blocked,
  ConfigurationError,
  LoadTooLarge,
  messageOf,
  NotFound,
  RateQueueError,
  Rejected,
  Unavailable,
} from "./errors.js";
import { mayReachLayer, urlOf } from "./install.js";
import { type Context, needsTokens, type Route, run } from "./job.js";
import { marksOf, sendMarked, track } from "./marks.js";
import { fill } from "./names.js";
import { Choice, runPool } from "./pool.js";
import { modelIn } from "./providers/bedrock.js";
import { NO_BODY, readBody, readForm } from "./providers/body.js";
import { detect, detectForTokens, errorBody, type Provider, providerNamed } from "./providers/profile.js";
import { Endpoint } from "./providers/request.js";
import { snapshot } from "./snapshot.js";
import type { AcquireOptions, Load, RequestOptions } from "./types.js";
import { checkLane, checkOptions, checkResource, invalid, isObject, isResourceName } from "./validate.js";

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
  /** Sends the request. Default: the global `fetch`. */
  fetch?: Fetch | undefined;
  /** In a pool, another origin gets only protocol and tracing headers and parameters, unless this is false. */
  isolate?: boolean | undefined;
  /** Removes the `RateQueue-*` headers without obeying them, for requests that others control. */
  ignoreHeaders?: boolean | undefined;
}

/** @internal */
export const REQUEST_OPTIONS =
  "priority lane ttlMs timeoutMs metadata onUnavailable retryTimeoutMs onWait".split(" ");
const OPTIONS = ["provider", "load", "fetch", "isolate", "ignoreHeaders", ...REQUEST_OPTIONS];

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
  const {
    provider: name,
    load: customLoad,
    fetch: customFetch,
    isolate,
    ignoreHeaders,
    ...acquireOptions
  } = settings;
  const fixedProvider = name === undefined ? undefined : providerNamed(name);
  const needsModel = templates.some((template) => template.includes("{model}"));
  const needsLane = templates.some((template) => template.includes("{lane}"));

  const leaseMarks = (resource: string) => context.cluster.settings.urls.map((node) => `${node} ${resource}`);

  const layer: Layer = async (inner, address, maybeInit) => {
    const url = new URL(urlOf(address));
    const outer = marksOf(maybeInit ?? {}, isInstalled ? url.href : undefined);
    if (outer.includes(layer)) return inner(address, maybeInit);
    const send = (to: Parameters<Fetch>[0], init: RequestInit, leased?: string) => {
      const next = customFetch ?? inner;
      const marks = [...outer, layer, ...(leased ? leaseMarks(leased) : [])];
      const start = () => sendMarked(next, to, init, marks);
      return mayReachLayer(next, to) ? track(new URL(urlOf(to)).href, marks, start) : start();
    };
    const input = address instanceof URL ? url : address;
    const init = snapshot(maybeInit ?? {});
    const request = typeof input === "object" && "url" in input ? input : undefined;
    // The OpenAI and Anthropic SDKs fetch `data:,` to test for FormData support.
    if (!url.protocol.startsWith("http")) return send(input, init);

    const method = (init.method ?? request?.method ?? "GET").toUpperCase();
    const headers = new Headers(init.headers ?? request?.headers);
    const userAgent = headers.get("user-agent") ?? "";
    const controls = ignoreHeaders ? [] : CONTROL_HEADERS.map((header) => headers.get(header));
    if (CONTROL_HEADERS.some((header) => headers.has(header))) {
      for (const header of CONTROL_HEADERS) headers.delete(header);
      init.headers = headers;
    }

    const endpointOf = (to: URL) => {
      const detected = detect(to, userAgent);
      // Any other request to Bedrock has had a load of 1, for which its resource may have been sized.
      const isBedrock = detected === "http" && (isInstalled || needsModel) && modelIn(to.pathname);
      return new Endpoint(fixedProvider ?? providerNamed(isBedrock ? "bedrock" : detected), method, to);
    };
    const endpoint = endpointOf(url);
    const isPlain = !endpoint.format && !fixedProvider && customLoad === undefined;
    const tokenProvider = isPlain ? detectForTokens(url) : undefined;
    const forTokens = tokenProvider ? new Endpoint(providerNamed(tokenProvider), method, url) : undefined;
    const mayHavePrompt = (forTokens ?? endpoint).kind !== undefined;
    const type = headers.get("content-type") ?? "";
    let body = NO_BODY;
    if (needsModel && !mayHavePrompt && /^multipart\//i.test(type) && !(init.body instanceof FormData)) {
      body = await readForm(request, init);
    } else if (mayHavePrompt || needsModel || typeof customLoad === "function") {
      body = await readBody(
        request,
        init,
        mayHavePrompt || /json/i.test(type),
        headers.get("content-encoding") ?? "",
      );
    }
    const model = needsModel ? endpoint.model(body) : undefined;
    if (needsModel && !model) {
      // Two warnings, so that a file upload does not suppress the one for a prompt.
      const message = `a ${endpoint.kind ? "prompt" : "request"} has no model for ${templates.join(", ")}, so it is not limited.`;
      if (method === "POST") context.cluster.warnOnce(message);
      return send(input, init);
    }

    const route = (
      resource: string,
      endpoint: Endpoint,
      to: Parameters<Fetch>[0],
      toInit: RequestInit,
    ): Route => ({
      resource,
      endpoint,
      prompt: endpoint.prompt(body),
      send: () => send(to, toInit, resource),
      hasSdkToken: headers.has("x-stainless-lang") && headers.has("authorization"),
      maySkipLease: endpoint.isLimitedSeparately && needsModel && customLoad === undefined,
    });
    const load = typeof customLoad === "function" ? customLoad({ method, url, body: body.json }) : customLoad;
    const signal = init.signal ?? request?.signal;
    const options: AcquireOptions = {
      ...overridden(acquireOptions, context.overrides.getStore()),
      load,
      signal,
    };
    let routes: Route[] = [];
    let choices: Choice[] = [];

    const reject = (error: unknown) => {
      // A key gets 403 outside its scope, whether or not the resource exists.
      const isForbidden = error instanceof AuthError && error.status === 403;
      const isMissing =
        (error instanceof NotFound && !error.budget) ||
        isForbidden ||
        routes.some(({ resource }) => !isResourceName(resource));
      if (model?.optional && isMissing) {
        const message = `a request's model has no resource ${templates.join(", ")}, so it is not limited`;
        context.cluster.warnOnce(`${message}: ${messageOf(error)}`, message);
        return send(input, init);
      }
      // The Vercel AI SDK ignores `x-should-retry`, but passes a thrown error on without retrying.
      if (!(error instanceof RateQueueError) || /\bai-sdk[/-]/.test(userAgent)) throw error;
      return rejection(endpoint.provider, error);
    };
    try {
      applyControls(options, controls);
      const lane = needsLane && options.lane != null ? checkLane(options.lane) : "default";
      const nameOf = (template = "", name = model?.name ?? "") => fill(template, lane, name);
      const source = members.length > 0 ? addressed(members, url) : undefined;
      if (source) init.headers = source.adopt(source, url, headers).headers;
      if (!source || !endpoint.kind) {
        // A request that generates nothing may refer to a file or a batch of its deployment.
        routes = [route(nameOf(source?.template ?? templates[0]), endpoint, input, init)];
      } else {
        const repeatable = {
          ...init,
          method,
          body: init.body ?? body.content ?? null,
          signal: signal ?? null,
        };
        choices = members.map((member) => {
          const moved = member.adopt(source, url, headers, isolate !== false);
          const there = endpointOf(moved.url);
          const named = (name: string) =>
            route(name, there, moved.url.href, { ...repeatable, headers: moved.headers });
          const bySource = named(nameOf(member.template));
          const ownName = nameOf(member.template, there.model(body)?.name);
          return new Choice(context, bySource, ownName === bySource.resource ? bySource : named(ownName));
        });
        routes = choices.map((choice) => choice.route);
      }
    } catch (error) {
      return reject(error);
    }
    const leased = routes.find(({ resource }) => leaseMarks(resource).some((mark) => outer.includes(mark)));
    if (leased) return leased.send();
    if (choices.length === 0) {
      const only = routes[0] as Route;
      return run(context, only, options, (error) =>
        forTokens && needsTokens(only, error)
          ? run(context, route(only.resource, forTokens, input, init), options, reject)
          : reject(error),
      );
    }
    const mayProbe = !Number(headers.get("x-stainless-retry-count"));
    return runPool(context, { choices, options, mayProbe }, reject);
  };
  return layer;
}

/**
 * Applies overrides. Metadata is merged by key, because a lost key would charge another budget.
 * @internal
 */
export function overridden(outer: RequestOptions = {}, inner: RequestOptions = {}): RequestOptions {
  const options = { ...outer, ...inner };
  if (isObject(outer.metadata) && isObject(inner.metadata))
    options.metadata = { ...outer.metadata, ...inner.metadata };
  return options;
}

function checkTemplate(template: string): string {
  if (Array.isArray(template)) throw invalid("pool", template, "{ resource: { baseURL, headers }, ... }");
  checkResource(typeof template === "string" ? fill(template) : template);
  return template;
}

/** Reports a RateQueue error in the provider's format, so that the SDK raises it once with its cause. */
function rejection(provider: Provider, error: RateQueueError): Response {
  const [status, fallbackCode] = describe(error);
  const code = error.code ?? fallbackCode;
  const headers = new Headers({ "content-type": "application/json", "x-should-retry": "false" });
  headers.set("ratequeue-error", encodeURIComponent(code));
  if (error.budget && /^[!-~]+$/.test(error.budget)) headers.set("ratequeue-budget", error.budget);
  if (error instanceof Blocked && error.retryAfterMs !== undefined) {
    headers.set("retry-after", String(Math.ceil(error.retryAfterMs / 1000)));
  }
  return new Response(errorBody(provider, status, code, `RateQueue: ${error.message}`), { status, headers });
}

/** RateQueue's own 401 or 404 becomes a 500, so that it is not mistaken for the provider's. */
function describe(error: RateQueueError): [status: number, code: string] {
  if (error instanceof Blocked) return [429, error instanceof Rejected ? "limit-exceeded" : "wait-timeout"];
  if (error instanceof Unavailable) return [503, "unavailable"];
  if (error.budget || error instanceof LoadTooLarge || error instanceof ConfigurationError)
    return [400, "bad-request"];
  return [500, "internal"];
}
