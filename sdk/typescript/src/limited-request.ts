/** One call of a limited `fetch`: finds its tenant, its model and its resources, and starts its job. */

import { checkOutsideBlock } from "./blocks.js";
import { type Controls, parseControls, takeControls } from "./controls.js";
import { addressed, type Member } from "./deployments.js";
import { AuthError, messageOf, NotFound, RateQueueError } from "./errors.js";
import type { Fetch, FetchOptions } from "./fetch.js";
import { type Context, type JobOptions, needsTokens, type Route, run } from "./job.js";
import type { Marks } from "./marks.js";
import { currentScope, overridden, type Scope } from "./options.js";
import { fill, needs } from "./placeholders.js";
import { Choice, runPool } from "./pool.js";
import { modelIn } from "./providers/bedrock.js";
import { type Body, NO_BODY, readBody, readForm } from "./providers/body.js";
import { BILLING, detect, detectForTokens, type Provider, providerNamed } from "./providers/profile.js";
import { Endpoint, type Model } from "./providers/request.js";
import { withUsage } from "./providers/stream-usage.js";
import { isProxy, WITHHELD } from "./proxies.js";
import { rejection } from "./rejection.js";
import { headersOf, methodOf, type Outgoing, requestIn, Sender, withContent } from "./sender.js";
import { isResourceName } from "./validate.js";

/** The checked arguments of one `rq.fetch`, or of one URL of `rq.install`. */
export interface Policy extends Pick<FetchOptions, "load" | "cost" | "isolate" | "ignoreHeaders"> {
  context: Context;
  /** The resource names, with their placeholders. */
  templates: string[];
  /** Empty unless they are a pool. */
  members: Member[];
  provider: Provider | undefined;
  defaults: Scope;
  usesModel: boolean;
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
  /** The endpoint to assume if the resource rejects the load of a plain request. */
  readonly #forTokens: Endpoint | undefined;
  #body: Body = NO_BODY;

  constructor(
    private readonly policy: Policy,
    private readonly outgoing: Outgoing,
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
    this.#endpoint = this.#endpointOf(url);
    const isPlain = !this.#endpoint.format && !policy.provider && policy.load === undefined;
    const name = isPlain ? detectForTokens(url) : undefined;
    this.#forTokens = name ? new Endpoint(providerNamed(name), this.#method, url) : undefined;
  }

  async send(next: Fetch, outer: Marks): Promise<Response> {
    const { context, templates, defaults, ignoreHeaders, load, cost } = this.policy;
    const enclosing = currentScope();
    // An outer layer has removed the application's headers. For a proxy, it has added its own.
    const own = outer.controls && isProxy(this.outgoing.url.origin) ? {} : this.#controls;
    const controls = ignoreHeaders ? {} : { ...outer.controls, ...own };
    let scope: Scope;
    try {
      const layers = [outer.tenant, defaults, enclosing, parseControls(controls, enclosing)];
      scope = layers.reduce<Scope>(overridden, {});
    } catch (error) {
      return this.#rejection(error);
    }
    const marks = { ...outer, controls, tenant: { lane: scope.lane, metadata: scope.metadata } };
    const sender = new Sender(next, context.cluster.settings, marks, scope);

    await this.#readBody(scope);
    const model = this.#endpoint.model(this.#body);
    const lacksModel = !model && templates.some((template) => needs(template, "model"));
    if (lacksModel && !this.#endpoint.work(this.#body)) {
      // Two warnings, so that a file upload does not suppress the one for a prompt.
      const message = `a ${this.#endpoint.kind ? "prompt" : "request"} has no model for ${templates.join(", ")}, so it is not limited.`;
      if (this.#method === "POST") context.cluster.warnOnce(message);
      return sender.send(this.outgoing);
    }
    const { url } = this.outgoing;
    const options: JobOptions = {
      ...scope,
      ...{ cost, enclosing, model: model?.name, signal: this.#signal, terms: { paid: sender.paid } },
      load: typeof load === "function" ? load({ method: this.#method, url, body: this.#body.json }) : load,
    };
    return this.#run(
      sender,
      options,
      lacksModel || (this.policy.usesModel && model?.optional === true),
      model,
    );
  }

  /** Reads as much of the body as the resource's name, the load and the callbacks need. */
  async #readBody({ listeners }: Scope): Promise<void> {
    const { usesModel, load, cost } = this.policy;
    const { input, init } = this.outgoing;
    const endpoint = this.#forTokens ?? this.#endpoint;
    const mayHavePrompt = endpoint.kind !== undefined;
    const needsModel = usesModel || endpoint.hasWorkInBody || (cost ?? listeners) !== undefined;
    const type = this.#headers.get("content-type") ?? "";
    if (needsModel && !mayHavePrompt && /^multipart\//i.test(type) && !(init.body instanceof FormData)) {
      this.#body = await readForm(requestIn(input), init, this.#headers);
    } else if (mayHavePrompt || needsModel || typeof load === "function") {
      const encoding = this.#headers.get("content-encoding") ?? "";
      this.#body = await readBody(requestIn(input), init, mayHavePrompt || /json/i.test(type), encoding);
    }
    this.outgoing.content = this.#body.content;
  }

  /** With `isOptional`, the request is sent without a lease if its model has no resource. */
  #run(sender: Sender, options: JobOptions, isOptional: boolean, model: Model | undefined) {
    const { context, templates } = this.policy;
    let routes: Route[] = [];
    let choices: Choice[] = [];
    const reject = (error: unknown) => {
      if (!isOptional || !isMissing(error, routes)) return this.#rejection(error);
      const message = `a request's model has no resource ${templates.join(", ")}, so it is not limited`;
      context.cluster.warnOnce(`${message}: ${messageOf(error)}`, message);
      return sender.send(this.outgoing);
    };
    try {
      const nameOf = (template: string, name = model?.name) =>
        fill(template, { lane: options.lane, model: name }, BILLING.unknown_model);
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
    const [only, forTokens] = [routes[0] as Route, this.#forTokens];
    return run(context, only, options, (error) =>
      forTokens && needsTokens(only, error)
        ? run(context, this.#route(sender, only.resource, forTokens, this.outgoing), options, reject)
        : reject(error),
    );
  }

  /** Returns the request's only route, or the routes and the choices of its pool. */
  #routes(sender: Sender, nameOf: (template: string, model?: string) => string) {
    const { context, templates, members, isolate } = this.policy;
    const { init, url, content } = this.outgoing;
    const source = members.length > 0 ? addressed(members, url) : undefined;
    if (source) init.headers = source.adopt(source, url, this.#headers).headers;
    if (!source || !this.#endpoint.kind) {
      // A request that generates nothing may refer to a file or a batch of its deployment.
      const resource = nameOf(source?.template ?? (templates[0] as string));
      return { routes: [this.#route(sender, resource, this.#endpoint, this.outgoing)], choices: [] };
    }
    const body = init.body ?? content ?? null;
    const repeatable = { ...init, method: this.#method, body, signal: this.#signal ?? null };
    const choices = members.map((member) => {
      const moved = member.adopt(source, url, this.#headers, isolate !== false);
      const there = this.#endpointOf(moved.url);
      const outgoing = {
        input: moved.url.href,
        init: { ...repeatable, headers: moved.headers },
        url: moved.url,
      };
      const named = (name: string) => this.#route(sender, name, there, outgoing);
      const bySource = named(nameOf(member.template));
      const ownName = nameOf(member.template, there.model(this.#body)?.name);
      return new Choice(context, bySource, ownName === bySource.resource ? bySource : named(ownName));
    });
    return { routes: choices.map((choice) => choice.route), choices };
  }

  #route(sender: Sender, resource: string, endpoint: Endpoint, outgoing: Outgoing): Route {
    const { usesModel, load } = this.policy;
    const body = this.#body;
    return {
      resource,
      endpoint,
      prompt: endpoint.prompt(body),
      work: endpoint.work(body),
      withUsage: () => withUsage(endpoint, outgoing.init.headers ?? this.#headers, body),
      send: (payer, content) =>
        sender.send(content ? withContent(outgoing, content) : outgoing, { resource, ...payer }),
      hasSdkToken: this.#headers.has("x-stainless-lang") && this.#headers.has("authorization"),
      maySkipLease: endpoint.isLimitedSeparately && usesModel && load === undefined,
    };
  }

  #endpointOf(url: URL): Endpoint {
    const { provider, isInstalled, usesModel } = this.policy;
    const detected = detect(url, this.#userAgent);
    // Any other request to Bedrock has had a load of 1, for which its resource may have been sized.
    const isBedrock = detected === "http" && (isInstalled || usesModel) && modelIn(url.pathname);
    return new Endpoint(provider ?? providerNamed(isBedrock ? "bedrock" : detected), this.#method, url);
  }

  #rejection(error: unknown): Response {
    // The Vercel AI SDK ignores `x-should-retry`, but passes a thrown error on without retrying.
    if (!(error instanceof RateQueueError) || /\bai-sdk[/-]/.test(this.#userAgent)) throw error;
    return rejection(this.#endpoint.provider, error);
  }
}

/** Returns true if the error shows that a model has no resource. */
function isMissing(error: unknown, routes: readonly Route[]): boolean {
  // A key gets 403 outside its scope, whether or not the resource exists.
  if (error instanceof AuthError && error.status === 403) return true;
  return (
    (error instanceof NotFound && !error.budget) || routes.some(({ resource }) => !isResourceName(resource))
  );
}
