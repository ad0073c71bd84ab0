/** `rq.fetch`: a `fetch` function that holds one lease for each HTTP attempt. */

import { Buffer } from "node:buffer";
import type { Cluster } from "./cluster.js";
import { addressed, type Deployment, membersOf } from "./deployments.js";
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
import type { AcquireOptions, Load, Target } from "./types.js";
import { checkDuration, checkOptions, checkResource, invalid, isObject } from "./validate.js";

export type Fetch = (input: string | URL | Request, init?: RequestInit) => Promise<Response>;

export interface FetchOptions extends Omit<AcquireOptions, "load" | "idempotencyKey" | "signal"> {
  /** Default: detected from the URL and the SDK. */
  provider?: "openai" | "azure" | "anthropic" | "gemini" | "groq" | "github" | "http" | undefined;
  /** Replaces the estimated load. `body` is the parsed JSON body, if there is one. */
  load?: Load | ((request: { method: string; url: URL; body: unknown }) => Load) | undefined;
  /** Sends the request. Default: the global `fetch`. */
  fetch?: Fetch | undefined;
}

const OPTIONS =
  "provider load fetch priority lane ttlMs timeoutMs metadata onUnavailable patienceMs onWait".split(" ");
const CONTROL_HEADERS = ["ratequeue-priority", "ratequeue-lane"];
/** Time that a request waits for the other deployments. They may be paused, and the one that failed may recover. */
const FAILOVER_WAIT_MS = 60_000;

/** @internal */
export interface Context {
  acquire(target: Target, options: AcquireOptions): Promise<Lease>;
  cluster: Cluster;
  cache: ResourceCache;
}

/** One request of the application, which a pool may send several times. */
interface Job {
  /** The resources that may grant it, each with the function that sends it there. */
  routes: Map<string, (lease: Lease) => Promise<Response>>;
  options: AcquireOptions;
}

/** @internal */
export function limitedFetch(
  context: Context,
  target: string | Readonly<Record<string, Deployment>>,
  options: FetchOptions,
): Fetch {
  checkOptions(options, OPTIONS);
  const members = isObject(target) ? membersOf(target) : [];
  const templates = isObject(target) ? Object.keys(target) : [checkTemplate(target)];
  const { provider: name, load: customLoad, fetch: customFetch, ...acquireOptions } = options;
  const fixedProvider = name === undefined ? undefined : providerNamed(name);
  const needsModel = templates.some((template) => template.includes("{model}"));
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
    const [priority, lane] = CONTROL_HEADERS.map((header) => headers.get(header));
    const init = { ...given };
    if (CONTROL_HEADERS.some((header) => headers.has(header))) {
      for (const header of CONTROL_HEADERS) headers.delete(header);
      init.headers = headers;
    }

    const providerOf = (each: URL) => fixedProvider ?? providerNamed(detect(each, userAgent));
    const provider = providerOf(url);
    const kind = kindOf(provider, method, url.pathname);
    const wantsBody = kind !== undefined || needsModel || typeof customLoad === "function";
    const mayBuffer = kind !== undefined || /json/i.test(headers.get("content-type") ?? "");
    const body = wantsBody ? await readBody(request, init, mayBuffer) : NO_BODY;
    const model = modelOf(method, url.pathname, body.json);
    if (needsModel && model === undefined) return send(input, init);

    const fill = (template = "") => template.replaceAll("{model}", () => model ?? "");
    const average = averages.get(fill(templates[0])) ?? new OutputAverage();
    averages.set(fill(templates[0]), average);
    const estimated = estimate(provider, kind, body, average);
    const load =
      typeof customLoad === "function"
        ? customLoad({ method, url, body: body.json })
        : (customLoad ?? estimated.load);
    const plan = { load, metered: kind !== undefined, average: estimated.averaged ? average : undefined };
    const route = (to: URL, sendOnce: () => Promise<Response>) => (lease: Lease) =>
      new Exchange(context, lease, { ...plan, provider: providerOf(to) }).run(sendOnce);
    const signal = given.signal ?? request?.signal;

    const reject = (error: unknown) => {
      // The Vercel AI SDK ignores `x-should-retry`, but passes a thrown error on without retrying.
      if (!(error instanceof RateQueueError) || /\bai-sdk[/-]/.test(userAgent)) throw error;
      return rejection(provider, error);
    };
    const job: Job = { routes: new Map(), options: { ...acquireOptions, load, signal } };
    try {
      if (priority != null && !/^\d$/.test(priority)) throw invalid("RateQueue-Priority", priority, "0 to 9");
      if (priority) job.options.priority = Number(priority);
      if (lane) job.options.lane = lane;
      const source = members.length > 0 ? addressed(members, url) : undefined;
      if (!source || !kind) {
        // A request that generates nothing may refer to a file or a batch of its deployment.
        if (source) init.headers = source.adopt(source, url, headers).headers;
        job.routes.set(
          fill(source?.template ?? templates[0]),
          route(url, () => send(input, init)),
        );
      } else {
        const repeatable = { ...init, method, body: init.body ?? body.text ?? null, signal: signal ?? null };
        for (const member of members) {
          const moved = member.adopt(source, url, headers);
          job.routes.set(
            fill(member.template),
            route(moved.url, () => send(moved.url.href, { ...repeatable, headers: moved.headers })),
          );
        }
      }
    } catch (error) {
      return reject(error);
    }
    return run(context, job, reject);
  };
}

function checkTemplate(template: string): string {
  if (Array.isArray(template)) throw invalid("pool", template, "{ resource: { baseURL, headers }, ... }");
  checkResource(typeof template === "string" ? template.replaceAll("{model}", "model") : template);
  return template;
}

/** Tries each route at most once. The SDK's own retry then starts over with all of them. */
async function run(context: Context, job: Job, reject: (error: unknown) => Response): Promise<Response> {
  let { options } = job;
  let failed: Promise<Response> | undefined;
  const discard = () => void failed?.then((response) => response.body?.cancel()).catch(() => {});
  for (;;) {
    let lease: Lease;
    try {
      lease = await context.acquire([...job.routes.keys()], options);
    } catch (error) {
      if (failed && (error instanceof Blocked || error instanceof LoadTooLarge)) return failed;
      discard();
      return reject(error);
    }
    discard();

    const send = job.routes.get(lease.resource) as (lease: Lease) => Promise<Response>;
    job.routes.delete(lease.resource);
    const response = send(lease);
    if (job.routes.size === 0) return response;
    const isRetryable = await response.then(
      ({ status }) => status === 408 || status === 429 || status >= 500,
      () => !options.signal?.aborted,
    );
    if (!isRetryable) return response;
    failed = response;
    const { timeoutMs = Infinity } = options;
    const givenMs = timeoutMs === Infinity ? Infinity : checkDuration("timeoutMs", timeoutMs, 0);
    options = { ...options, timeoutMs: Math.min(givenMs, FAILOVER_WAIT_MS) };
  }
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
  return { json: parseJson(text), bytes: Buffer.byteLength(text), text };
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
