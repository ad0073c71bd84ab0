/** One call of a limited `fetch`: finds its tenant, its model and its resources, and starts its job. */

import { checkOutsideBlock } from "./blocks.js";
import { type Controls, parseControls, takeControls } from "./controls.js";
import { addressed, checkDistinct, type Member } from "./deployments.js";
import { RateQueueError } from "./errors.js";
import type { Fetch, FetchOptions, RequestView, ResourceFunction } from "./fetch.js";
import { type Context, type JobOptions, type Route, run } from "./job.js";
import type { Marks } from "./marks.js";
import { currentScope, overridden, type Scope } from "./options.js";
import { checkTemplate, fill, needs, uses } from "./placeholders.js";
import { runPlain } from "./plain.js";
import { Choice, runPool } from "./pool.js";
import { type Body, isForm, NO_BODY, readBody, readForm } from "./providers/body.js";
import { BILLING, detect, detectForTokens, type Provider, providerNamed } from "./providers/profile.js";
import { Endpoint } from "./providers/request.js";
import { withUsage } from "./providers/stream-usage.js";
import { isProxy, WITHHELD } from "./proxies.js";
import { rejection } from "./rejection.js";
import { headersOf, methodOf, type Outgoing, requestIn, Sender, withContent } from "./sender.js";
import { invalid } from "./validate.js";

/** The checked arguments of one `rq.fetch`, or of one URL of `rq.install`. */
export interface Policy extends Pick<FetchOptions, "load" | "cost" | "isolate" | "ignoreHeaders"> {
  context: Context;
  /** The resource names with their placeholders, or the function that chooses one. */
  resource: string[] | ResourceFunction;
  /** Empty unless they are a pool. */
  members: Member[];
  provider: Provider | undefined;
  defaults: Scope;
  isInstalled: boolean;
}

export class LimitedRequest {
  readonly #method: string;
  readonly #signal: AbortSignal | undefined;
  /** The request's headers, without those of RateQueue. */
  readonly #headers: Headers;
  readonly #controls: Controls | undefined;
  readonly #userAgent: string;
  readonly #endpoint: Endpoint;
  /** True if neither the program nor the request shows which API it uses. */
  readonly #isPlain: boolean;
  /** The endpoint to assume for such a request, if its resource counts tokens. */
  readonly #forTokens: Endpoint | undefined;
  #body: Body = NO_BODY;
  /** The resource names, with their placeholders. Empty until a function has chosen one. */
  #templates: string[];

  constructor(
    private readonly policy: Policy,
    private readonly outgoing: Outgoing,
    private readonly derived: URL | undefined,
  ) {
    const { input, init, url } = outgoing;
    this.#method = methodOf(input, init);
    this.#signal = init.signal ?? requestIn(input)?.signal;
    this.#headers = headersOf(input, init);
    this.#controls = takeControls(this.#headers);
    if (this.#controls || this.#headers.has(WITHHELD)) init.headers = this.#headers;
    // The innermost layer resends the request to a proxy, so that no layer takes a second lease.
    this.#headers.delete(WITHHELD);
    this.#userAgent = this.#headers.get("user-agent") ?? "";
    this.#templates = typeof policy.resource === "function" ? [] : policy.resource;
    this.#endpoint = this.#endpointOf(url);
    this.#isPlain = !policy.provider && this.#endpoint.provider === providerNamed("http");
    const name = this.#isPlain ? detectForTokens(url, derived) : undefined;
    this.#forTokens = name ? new Endpoint(providerNamed(name), this.#method, url) : undefined;
  }

  async send(next: Fetch, outer: Marks): Promise<Response> {
    const { context, resource, defaults, ignoreHeaders, load, cost } = this.policy;
    const enclosing = currentScope();
    // An outer layer has removed the application's headers. For a proxy, it has added its own.
    const own = outer.controls && isProxy(this.outgoing.url.origin) ? {} : this.#controls;
    const controls = ignoreHeaders ? {} : { ...outer.controls, ...own };
    let scope: Scope;
    try {
      const stated = overridden(defaults, enclosing);
      scope = overridden(overridden(outer.tenant, stated), parseControls(controls, stated));
    } catch (error) {
      return this.#rejection(error);
    }
    const marks = { ...outer, controls, tenant: { lane: scope.lane, metadata: scope.metadata } };
    const sender = new Sender(next, context.cluster.settings, marks, scope, this.derived !== undefined);

    await this.#readBody(scope);
    const model = this.#endpoint.model(this.#body);
    const isUnnamed = model === undefined && (this.#forTokens ?? this.#endpoint).generates(this.#body);
    const request = { method: this.#method, url: this.outgoing.url, body: this.#body.json };
    const placeholder = isUnnamed ? BILLING.unknown_model : model;
    try {
      if (typeof resource === "function") this.#templates = chosenBy(resource, request, placeholder);
    } catch (error) {
      return this.#rejection(error);
    }
    const isFree = placeholder === undefined && this.#templates.some((each) => needs(each, "model"));
    if (isFree || this.#templates.length === 0) return sender.send(this.outgoing);

    const terms = { paid: sender.paid, try_in_outage: scope.timeoutMs === undefined || undefined };
    return this.#run(sender, {
      ...scope,
      ...{ cost, enclosing, model, signal: this.#signal, terms },
      load: typeof load === "function" ? load(request) : load,
    });
  }

  get #usesModel(): boolean {
    return this.#templates.some((template) => uses(template, "model"));
  }

  /** True if the resource may depend on the model. */
  get #mayUseModel(): boolean {
    return typeof this.policy.resource === "function" || this.#usesModel;
  }

  /** Reads as much of the body as the resource's name, the load and the callbacks need. */
  async #readBody({ listeners }: Scope): Promise<void> {
    const { load, cost } = this.policy;
    const { input, init } = this.outgoing;
    const endpoint = this.#forTokens ?? this.#endpoint;
    const mayHavePrompt = endpoint.kind !== undefined;
    const needsModel =
      this.#mayUseModel ||
      this.#forTokens !== undefined ||
      endpoint.hasWorkInBody ||
      (cost ?? listeners) !== undefined;
    const type = this.#headers.get("content-type") ?? "";
    if (needsModel && !mayHavePrompt && /^multipart\//i.test(type) && !isForm(init.body)) {
      this.#body = await readForm(requestIn(input), init, this.#headers);
    } else if (mayHavePrompt || needsModel || typeof load === "function") {
      const encoding = this.#headers.get("content-encoding") ?? "";
      this.#body = await readBody(requestIn(input), init, mayHavePrompt || /json/i.test(type), encoding);
    }
    this.outgoing.content = this.#body.content;
  }

  #run(sender: Sender, options: JobOptions) {
    const { context } = this.policy;
    const { lane, model } = options;
    const reject = (error: unknown) => this.#rejection(error);
    let routes: Route[];
    let choices: Choice[];
    try {
      const nameOf = (template: string, name = model) =>
        fill(template, { lane, model: name }, BILLING.unknown_model);
      ({ routes, choices } = this.#routes(sender, nameOf));
      for (const { resource } of routes) checkOutsideBlock(context.cluster.settings, resource);
    } catch (error) {
      return reject(error);
    }

    const leased = routes.find(({ resource }) => sender.isLeased(resource));
    if (leased) return leased.send();
    if (choices.length > 0) {
      const mayProbe = !Number(this.#headers.get("x-stainless-retry-count"));
      return runPool(context, { choices, options, mayProbe }, reject);
    }
    const [route, forTokens] = [routes[0] as Route, this.#forTokens];
    if (!this.#isPlain || options.load !== undefined) return run(context, route, options, reject);
    const switched = forTokens && (() => this.#route(sender, route.resource, forTokens));
    const mayUseTokens = forTokens
      ? (model ?? forTokens.kind) !== undefined
      : model !== undefined && this.#usesModel;
    return runPlain(context, { route, switched, mayUseTokens }, options, reject);
  }

  /** Returns the request's only route, or the routes and the choices of its pool. */
  #routes(sender: Sender, nameOf: (template: string, model?: string) => string) {
    const { context, members, isolate } = this.policy;
    const { init, url, content } = this.outgoing;
    const source = members.length > 0 ? addressed(members, url) : undefined;
    if (source) init.headers = source.adopt(source, url, this.#headers).headers();
    if (!source || !this.#endpoint.kind) {
      // A request that generates nothing may refer to a file or a batch of its deployment.
      const resource = nameOf(source?.template ?? (this.#templates[0] as string));
      return { routes: [this.#route(sender, resource, this.#endpoint)], choices: [] };
    }
    const body = init.body ?? content ?? null;
    const repeatable = { ...init, method: this.#method, body, signal: this.#signal ?? null };
    const copies = members.map((member) => member.adopt(source, url, this.#headers, isolate !== false));
    // Only a request shows the credentials of the member that the SDK addresses.
    checkDistinct(copies);
    const choices = copies.map((moved) => {
      const there = this.#endpointOf(moved.url);
      const outgoing = () => ({
        input: moved.url.href,
        init: { ...repeatable, headers: moved.headers() },
        url: moved.url,
      });
      const named = (name: string) => this.#route(sender, name, there, outgoing);
      const bySource = named(nameOf(moved.template));
      const ownName = nameOf(moved.template, there.model(this.#body));
      return new Choice(context, bySource, ownName === bySource.resource ? bySource : named(ownName));
    });
    return { routes: choices.map((choice) => choice.route), choices };
  }

  #route(sender: Sender, resource: string, endpoint: Endpoint, outgoing = () => this.outgoing): Route {
    const { context, load } = this.policy;
    const body = this.#body;
    return {
      resource,
      endpoint,
      prompt: endpoint.prompt(body),
      work: endpoint.work(body),
      withUsage: () =>
        context.cluster.settings.isOff
          ? undefined
          : withUsage(endpoint, outgoing().init.headers ?? this.#headers, body),
      send: (payer, content) =>
        sender.send(content ? withContent(outgoing(), content) : outgoing(), payer && { resource, ...payer }),
      hasSdkToken: this.#headers.has("x-stainless-lang") && this.#headers.has("authorization"),
      maySkipLease: endpoint.isLimitedSeparately && this.#usesModel && load === undefined,
    };
  }

  #endpointOf(url: URL): Endpoint {
    const { provider, isInstalled } = this.policy;
    // Any other request to Bedrock has had a load of 1, for which its resource may have been sized.
    const mayBeBedrock = isInstalled || this.#mayUseModel;
    const clues = { userAgent: this.#userAgent, derived: this.derived, mayBeBedrock };
    return new Endpoint(provider ?? providerNamed(detect(url, clues)), this.#method, url);
  }

  #rejection(error: unknown): Response {
    // The Vercel AI SDK ignores `x-should-retry`, but passes a thrown error on without retrying.
    if (!(error instanceof RateQueueError) || /\bai-sdk[/-]/.test(this.#userAgent)) throw error;
    return rejection(this.#endpoint.provider, error);
  }
}

/** Returns the name that the program's function chooses, if any. */
function chosenBy(choose: ResourceFunction, request: RequestView, model: string | undefined): string[] {
  const name: unknown = choose(request, model);
  if (name == null) return [];
  if (typeof name === "string") return [checkTemplate(name)];
  // The result of an async function is invalid, and its rejection must not end the process.
  if (name instanceof Promise) name.catch(() => {});
  throw invalid(
    "result of the resource function",
    name,
    "a resource name, or undefined or null for no lease",
  );
}
