/** `rq.fetch`: a `fetch` function that holds one lease for each HTTP attempt. */

import { Buffer } from "node:buffer";
import type { Cluster } from "./cluster.js";
import {
  Blocked,
  ConfigurationError,
  LoadTooLarge,
  RateQueueError,
  Rejected,
  Unavailable,
} from "./errors.js";
import { Exchange } from "./exchange.js";
import type { Lease } from "./lease.js";
import { detect, errorBody, type Provider, providerNamed } from "./providers/profile.js";
import { type Body, estimate, kindOf, modelOf, OutputAverage } from "./providers/request.js";
import { Recent } from "./recent.js";
import type { ResourceCache } from "./resource-cache.js";
import { parseJson } from "./transport.js";
import type { AcquireOptions, Load } from "./types.js";
import { checkOptions, checkResource, invalid } from "./validate.js";

export type Fetch = (input: string | URL | Request, init?: RequestInit) => Promise<Response>;

export interface FetchOptions extends Omit<AcquireOptions, "load" | "idempotencyKey" | "signal"> {
  /** Default: detected from the URL and the SDK. */
  provider?: "openai" | "azure" | "anthropic" | "gemini" | "groq" | "github" | "http" | undefined;
  /** Replaces the estimated load. `body` is the parsed JSON body, if there is one. */
  load?: Load | ((request: { method: string; url: URL; body: unknown }) => Load) | undefined;
  /** Sends the request. Default: the global `fetch`. */
  fetch?: Fetch | undefined;
}

const OPTIONS = "provider load fetch priority ttlMs timeoutMs metadata onUnavailable patienceMs onWait".split(
  " ",
);
const CONTROL_HEADERS = ["ratequeue-priority", "ratequeue-lane"];

/** @internal */
export interface Context {
  acquire(resource: string, options: AcquireOptions): Promise<Lease>;
  cluster: Cluster;
  cache: ResourceCache;
}

/** @internal */
export function limitedFetch(context: Context, template: string, options: FetchOptions): Fetch {
  checkOptions(options, OPTIONS);
  checkResource(typeof template === "string" ? template.replaceAll("{model}", "model") : template);
  const { provider: name, load: customLoad, fetch: customFetch, ...acquireOptions } = options;
  const fixedProvider = name === undefined ? undefined : providerNamed(name);
  const needsModel = template.includes("{model}");
  const averages = new Recent<OutputAverage>();

  return async (input, given = {}) => {
    const send = customFetch ?? globalThis.fetch;
    const request = typeof input === "object" && "url" in input ? input : undefined;
    const url = new URL(request?.url ?? String(input));
    // The OpenAI and Anthropic SDKs fetch `data:,` to test for FormData support.
    if (!url.protocol.startsWith("http")) return send(input, given);

    const method = (given.method ?? request?.method ?? "GET").toUpperCase();
    const headers = new Headers(given.headers ?? request?.headers);
    const userAgent = headers.get("user-agent") ?? "";
    const priority = headers.get("ratequeue-priority");
    const init = { ...given };
    if (CONTROL_HEADERS.some((header) => headers.has(header))) {
      for (const header of CONTROL_HEADERS) headers.delete(header);
      init.headers = headers;
    }

    const provider = fixedProvider ?? providerNamed(detect(url, userAgent));
    const kind = kindOf(provider, method, url.pathname);
    const wantsBody = kind !== undefined || needsModel || typeof customLoad === "function";
    const mayBuffer = kind !== undefined || /json/i.test(headers.get("content-type") ?? "");
    const body = wantsBody ? await readBody(request, init, mayBuffer) : NO_BODY;
    const model = modelOf(method, url.pathname, body.json);
    if (needsModel && model === undefined) return send(input, init);

    const resource = template.replaceAll("{model}", () => model ?? "");
    const average = averages.get(resource) ?? new OutputAverage();
    averages.set(resource, average);
    const estimated = estimate(provider, kind, body, average);
    const load =
      typeof customLoad === "function"
        ? customLoad({ method, url, body: body.json })
        : (customLoad ?? estimated.load);

    let lease: Lease;
    try {
      if (priority !== null && !/^\d$/.test(priority))
        throw invalid("RateQueue-Priority", priority, "0 to 9");
      lease = await context.acquire(resource, {
        ...acquireOptions,
        load,
        priority: priority === null ? acquireOptions.priority : Number(priority),
        signal: given.signal ?? request?.signal,
      });
    } catch (error) {
      // The Vercel AI SDK ignores `x-should-retry`, but passes a thrown error on without retrying.
      if (!(error instanceof RateQueueError) || /\bai-sdk[/-]/.test(userAgent)) throw error;
      return rejection(provider, error);
    }
    const plan = {
      provider,
      load,
      metered: kind !== undefined,
      average: estimated.averaged ? average : undefined,
    };
    return new Exchange(context, lease, plan).run(() => send(input, init));
  };
}

const NO_BODY: Body = { json: undefined, bytes: 0 };

/** Reads the body without consuming it. A stream in `init` is replaced by its bytes if `mayBuffer`. */
async function readBody(request: Request | undefined, init: RequestInit, mayBuffer: boolean): Promise<Body> {
  const { body } = init;
  if (body instanceof FormData) return { json: { model: body.get("model") }, bytes: 0 };
  let text: string;
  if (typeof body === "string") {
    text = body;
  } else if (!mayBuffer) {
    return NO_BODY;
  } else if (body) {
    const bytes = new Uint8Array(await new Response(body).arrayBuffer());
    if (body instanceof ReadableStream || Symbol.asyncIterator in body) init.body = bytes;
    text = new TextDecoder().decode(bytes);
  } else {
    text = (await request?.clone().text()) ?? "";
  }
  return { json: parseJson(text), bytes: Buffer.byteLength(text) };
}

/** Reports a RateQueue error in the provider's format, so that the SDK raises it once with its cause. */
function rejection(provider: Provider, error: RateQueueError): Response {
  const [status, fallbackCode] = describe(error);
  const code = error.code ?? fallbackCode;
  const headers = new Headers({ "content-type": "application/json", "x-should-retry": "false" });
  headers.set("ratequeue-error", encodeURIComponent(code));
  if (error instanceof Blocked && error.retryAfterMs !== undefined) {
    headers.set("retry-after", String(Math.ceil(error.retryAfterMs / 1000)));
  }
  return new Response(errorBody(provider, status, code, `RateQueue: ${error.message}`), { status, headers });
}

/** RateQueue's own 401 or 404 becomes a 500, so that it is not mistaken for the provider's. */
function describe(error: RateQueueError): [status: number, code: string] {
  if (error instanceof Blocked) return [429, error instanceof Rejected ? "limit-exceeded" : "wait-timeout"];
  if (error instanceof Unavailable) return [503, "unavailable"];
  if (error instanceof LoadTooLarge || error instanceof ConfigurationError) return [400, "bad-request"];
  return [500, "internal"];
}
