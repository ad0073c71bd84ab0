/** One request to a provider under a lease: sends it, watches the response pass, and reports to the server. */

import type { PoolOptions } from "./acquire.js";
import type { Cluster } from "./cluster.js";
import { spendOf } from "./cost.js";
import { LeaseLost, messageOf } from "./errors.js";
import type { Holder, Work } from "./holder.js";
import type { Payer } from "./marks.js";
import type { Scope } from "./options.js";
import { discardBody, passThrough, peek } from "./pass-through.js";
import { Attempt, type Charge, type Ending, type Plan } from "./providers/attempt.js";
import type { Content } from "./providers/body.js";
import { dimensionsOf, inFormOfLoad } from "./providers/dimensions.js";
import { rejectsUsage, STREAM_USAGE, UsageFilter } from "./providers/stream-usage.js";
import { paidAtProxy } from "./proxies.js";
import { hasBill, type Spend } from "./release.js";
import { notify, releaseInfo } from "./release-info.js";
import { feedbackFields, type Report } from "./reports.js";
import type { ResourceCache } from "./resource-cache.js";
import { after } from "./time.js";
import type { Billed, Cost, Load } from "./types.js";
import { HAS_UNDICI } from "./undici/index.js";
import { Departure } from "./undici/request.js";
import { isUnsent } from "./unsent.js";
import { outliveRequest } from "./workerd.js";

/** The longest that a response waits for its release. */
const RELEASE_WAIT_MS = 1000;

/** The way to the provider. */
export interface Upstream {
  /** `payer` is given if the request has its own lease. `content` replaces the body. */
  send(payer?: Payer, content?: Content): Promise<Response>;
  /** Returns a body that also asks for the usage of a stream, if the request needs that. */
  withUsage(): Content | undefined;
}

/** The application's callbacks for one request, and what they need to know about it. */
export interface Accounting extends Pick<Scope, "listeners"> {
  cost: Cost | undefined;
  model: string | undefined;
  /** The options of `rq.options` under which the request began. */
  enclosing: Scope | undefined;
}

export class Exchange implements Work {
  readonly #attempt: Attempt;
  /** Settles when the limits are known and any early report has been sent. */
  #ready: Promise<void> = Promise.resolve();
  #ended = false;
  #isSent = false;
  #isSkipped = false;
  #head: { status: number; headers: Headers } | undefined;
  #filter: UsageFilter | undefined;
  /** The budgets that a proxy or another layer has charged, if that pays for the request. */
  #paidElsewhere: readonly string[] | undefined;
  /** The units that the release has reported. */
  #usage: Billed = {};
  #resolveReleased = () => {};
  readonly #released = new Promise<void>((resolve) => {
    this.#resolveReleased = resolve;
  });

  constructor(
    private readonly context: { cluster: Cluster; cache: ResourceCache },
    private readonly lease: Holder,
    private readonly plan: Plan,
    private readonly options: PoolOptions & Accounting,
  ) {
    const { load } = plan;
    const { view, releaseLocal } = lease.grant;
    const hasCost = options.cost !== undefined && !releaseLocal;
    const isPriced = view.spend !== undefined || hasCost;
    this.#attempt = new Attempt({
      ...plan,
      load: typeof load === "number" ? load : dimensionsOf(load),
      isPriced,
      hasCost,
      billedLane: isPriced || hasBill(view) ? (view.lane ?? "default") : undefined,
    });
    lease.work = this;
    // The application may respond without reading the body.
    outliveRequest(this.#released);
  }

  /** A body that the request's own signal aborts was closed by the application, and is no failure. */
  async run(upstream: Upstream): Promise<Response> {
    const { signal } = this.options;
    const { format, provider, url } = this.plan.endpoint;
    const usesLimits = format !== undefined || provider.headers.length > 0;
    if (usesLimits && !this.lease.grant.releaseLocal)
      this.#ready = this.context.cache.refresh(this.plan.resource);

    const departure = signal && HAS_UNDICI ? new Departure() : undefined;
    const send = () => this.#send(upstream);
    let response: Response;
    try {
      // With an aborted signal, `fetch` only throws its own kind of error.
      this.#isSent = !signal?.aborted;
      response = await (departure ? departure.watch(url, send) : send());
    } catch (error) {
      if (signal?.aborted && departure?.recall()) this.#isSent = false;
      await this.#end(isUnsent(error) ? "unsent" : "broken");
      throw error;
    }

    this.#head = { status: response.status, headers: response.headers };
    this.#paidElsewhere = paidAtProxy(response.headers) ?? this.#paidElsewhere;
    this.#attempt.receive(response.status, response.headers);
    this.#reportEarly();
    const onChunk = (chunk: Uint8Array) => {
      if (this.#ended) return;
      this.#attempt.meter?.push(chunk);
      this.#reportEarly();
    };
    const onEnd = (ending: Ending) => this.#end(ending === "broken" && signal?.aborted ? "closed" : ending);
    const onIdle = (idleMs: number) => {
      if (this.#ended) return;
      const unread = `a response for ${this.plan.resource} was not read for ${idleMs / 1000} s`;
      this.context.cluster.warnOnce(`${unread}, so its lease was released. Cancel a stream that you leave.`);
      void this.#end("closed");
    };
    const { meter, plan } = this.#attempt;
    const observer = { onChunk, onEnd, onIdle, filter: meter?.isStream ? this.#filter : undefined };
    const result = await passThrough(response, observer, signal, meter && plan.billedLane !== undefined);
    // The report of an error must precede the SDK's retry.
    if (response.status >= 400) await this.#waitForRelease();
    return result;
  }

  /** Sends the request. A billed stream asks for its usage, and is sent again as it was if that is rejected. */
  async #send(upstream: Upstream): Promise<Response> {
    const { estimates, billedLane } = this.#attempt.plan;
    const payer = this.#payer();
    const changed = billedLane !== undefined && !estimates.rejectsStreamUsage && upstream.withUsage();
    if (!changed) return upstream.send(payer);
    const first = await upstream.send(payer, changed);
    if (!STREAM_USAGE.statuses.includes(first.status)) {
      this.#filter = new UsageFilter();
      return first;
    }
    const { response, start } = await peek(first, STREAM_USAGE.error_bytes, this.options.signal);
    if (!rejectsUsage(first.status, start)) return response;
    discardBody(response);
    const second = await upstream.send(payer);
    // An error that merely quotes the body must not turn off the usage of other requests.
    estimates.rejectsStreamUsage ||= second.ok;
    return second;
  }

  #payer(): Payer {
    const { view } = this.lease.grant;
    const budgets = Object.keys(view.budgets ?? {});
    if (view.spend !== undefined) return { id: view.id, paid: budgets };
    const waive = (paid: readonly string[]) => {
      this.#paidElsewhere = paid;
    };
    return this.#attempt.plan.hasCost ? { id: view.id, byCost: { budgets, waive } } : { id: view.id };
  }

  /** Releases the lease without sending the request. */
  skip(): Promise<void> {
    this.#isSkipped = true;
    return this.#end("unsent");
  }

  /** True if the response has paused the resource. */
  get isThrottled(): boolean {
    return this.#attempt.outcome === "throttled";
  }

  get #view() {
    return this.context.cache.known(this.plan.resource);
  }

  #reportEarly(): void {
    if (!this.#ended && this.#attempt.takeEarlyTurn())
      this.#ready = this.#ready.then(() => this.#sendEarly());
  }

  async #sendEarly(): Promise<void> {
    // The release is next, and carries the same facts.
    if (this.#ended) return;
    const { used, feedback } = this.#attempt.earlyReport(this.#view);
    try {
      await this.lease.report({
        used: inFormOfLoad(used, this.plan, this.#attempt.keepsLoad),
        ...feedbackFields(this.context.cluster, feedback),
      });
    } catch (error) {
      if (error instanceof LeaseLost) return;
      this.onRejection();
      const message = `cannot report the provider's rate limits for ${this.plan.resource}`;
      this.context.cluster.warnOnce(`${message}: ${messageOf(error)}`, message);
    }
  }

  /** Releases the lease. By default the application waits, because its process may exit or be frozen next. */
  async #end(ending: Ending): Promise<void> {
    this.#finish(ending);
    if (this.#attempt.outcome || !this.lease.releases.accepts(this.lease.grant.view))
      await this.#waitForRelease();
  }

  #waitForRelease(): Promise<void> {
    return new Promise((resolve) => {
      const cancel = after(RELEASE_WAIT_MS, resolve);
      void this.#released.then(cancel).then(resolve);
    });
  }

  /** Stops measuring, and ends the lease once the limits are known. Later calls do nothing. */
  #finish(ending: Ending): void {
    if (this.#ended) return;
    this.#ended = true;
    const { cluster } = this.context;
    const { unfinished } = this.lease.releases;
    unfinished.add(this.lease);
    const end = () => {
      unfinished.delete(this.lease);
      return this.lease.end(true);
    };
    cluster.background(this.#ready.then(end).finally(this.#resolveReleased));
    this.#attempt.finish(this.#isSent ? ending : "unsent");
    for (const warning of this.#attempt.warnings()) cluster.warnOnce(warning);
  }

  finalReport(): Report {
    this.#finish("closed");
    const { plan } = this;
    const { used: tokens, counted, countedWindowMs, feedback } = this.#attempt.finalReport(this.#view);
    // An unknown output costs its estimate. Otherwise ten closed streams could use up the quota.
    const estimate = plan.isReserved ? plan.load : undefined;
    const used =
      inFormOfLoad(tokens, plan, this.#attempt.keepsLoad) ?? this.#attempt.repeated(plan.load) ?? estimate;
    const charge = this.#attempt.charge();
    this.#usage = charge.billed ?? (this.#isSent ? dimensionsOf(used ?? plan.load) : {});
    return {
      used,
      ...charge,
      ...this.#ownPrice(charge, used ?? plan.load),
      paid: this.#paidElsewhere,
      counted,
      counted_window_ms: countedWindowMs,
      unused: this.#isSent ? undefined : true,
      extended: this.#isSent ? undefined : this.lease.grant.mayBeExtended,
      // Only a stated success raises an open quota.
      outcome: "ok",
      ...feedbackFields(this.context.cluster, feedback),
      overloaded: this.#attempt.isOverloaded || undefined,
    };
  }

  /** Returns the fields of the release that the application's `cost` decides. */
  #ownPrice(charge: Charge, used: Load): Report {
    const { cost, model } = this.options;
    const { bill } = this.#attempt;
    if (!cost || !bill) return {};
    const { status, headers = new Headers() } = this.#head ?? {};
    const { serviceTier, region, usage } = bill;
    const details = { serviceTier, region, model: bill.model, usage, status, headers };
    try {
      return spendOf(cost, model, this.#attempt.itemsForCost(bill, used), details, charge);
    } catch (error) {
      const message = `cost failed for ${this.plan.resource}, so the resource's prices apply as an estimate`;
      this.context.cluster.warnOnce(`${message}: ${messageOf(error)}`, message);
      return { estimated: true, estimated_part: undefined };
    }
  }

  onReleased(spend: Spend | undefined): void {
    const { listeners, enclosing, model, metadata, terms } = this.options;
    if (!listeners || this.#isSkipped) return;
    const isPaid = (terms?.paid ?? this.#paidElsewhere) !== undefined;
    const ended = {
      grant: this.lease.grant,
      spend,
      isPaid,
      model,
      metadata: { ...metadata },
      usage: this.#usage,
    };
    notify(this.context.cluster, listeners, enclosing, releaseInfo(ended));
  }

  onRejection(): void {
    // A limit may have been renamed or removed.
    this.context.cache.expire(this.plan.resource);
  }
}
