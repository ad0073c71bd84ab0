/** One request to a provider under a lease: sends it, watches the response pass, and reports to the server. */

import type { Cluster } from "./cluster.js";
import { LeaseLost, messageOf } from "./errors.js";
import type { Holder, Work } from "./holder.js";
import { passThrough } from "./pass-through.js";
import { Attempt, type Ending, type Plan } from "./providers/attempt.js";
import { inFormOfLoad, shortName } from "./providers/dimensions.js";
import { hasBill } from "./release.js";
import { feedbackFields, type Report } from "./reports.js";
import type { ResourceCache } from "./resource-cache.js";
import { after } from "./time.js";
import { isUnsent } from "./unsent.js";
import { outliveRequest } from "./workerd.js";

/** The longest that a response waits for its release. */
const RELEASE_WAIT_MS = 1000;

export class Exchange implements Work {
  readonly #attempt: Attempt;
  /** Settles when the limits are known and any early report has been sent. */
  #ready: Promise<void> = Promise.resolve();
  #ended = false;
  #isSent = false;
  #onReleased = () => {};
  readonly #released = new Promise<void>((resolve) => {
    this.#onReleased = resolve;
  });

  constructor(
    private readonly context: { cluster: Cluster; cache: ResourceCache },
    private readonly lease: Holder,
    private readonly plan: Plan,
  ) {
    const { load } = plan;
    const { view } = lease.grant;
    const renamed = Object.entries(load).map(([name, units]) => [shortName(name), units]);
    this.#attempt = new Attempt({
      ...plan,
      load: typeof load === "number" ? load : Object.fromEntries(renamed),
      isPriced: view.spend !== undefined,
      billedLane: hasBill(view) ? (view.lane ?? "default") : undefined,
    });
    lease.work = this;
    // The application may respond without reading the body.
    outliveRequest(this.#released);
  }

  /** `signal` is the request's own. A body that it aborts was closed by the application, and is no failure. */
  async run(send: () => Promise<Response>, signal: AbortSignal | undefined): Promise<Response> {
    const { format, provider } = this.plan.endpoint;
    const usesLimits = format !== undefined || provider.headers.length > 0;
    if (usesLimits && !this.lease.grant.releaseLocal)
      this.#ready = this.context.cache.refresh(this.plan.resource);

    let response: Response;
    try {
      // With an aborted signal, `fetch` only throws its own kind of error.
      this.#isSent = !signal?.aborted;
      response = await send();
    } catch (error) {
      await this.#end(isUnsent(error) ? "unsent" : "broken");
      throw error;
    }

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
    const result = await passThrough(response, { onChunk, onEnd, onIdle }, signal);
    // The report of an error must precede the SDK's retry.
    if (response.status >= 400) await this.#waitForRelease();
    return result;
  }

  /** Releases the lease without sending the request. */
  skip(): Promise<void> {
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
    cluster.background(this.#ready.then(end).finally(this.#onReleased));
    this.#attempt.finish(this.#isSent ? ending : "unsent");
    for (const warning of this.#attempt.warnings(this.lease.grant.view.spend)) cluster.warnOnce(warning);
  }

  finalReport(): Report {
    this.#finish("closed");
    const { used, counted, countedWindowMs, feedback } = this.#attempt.finalReport(this.#view);
    // An unknown output costs its estimate. Otherwise ten closed streams could use up the quota.
    const estimate = this.plan.isReserved ? this.plan.load : undefined;
    return {
      used: inFormOfLoad(used, this.plan, this.#attempt.keepsLoad) ?? estimate,
      billed: this.#attempt.billed,
      counted,
      counted_window_ms: countedWindowMs,
      estimated: this.#attempt.isEstimated || undefined,
      unused: this.#isSent ? undefined : true,
      extended: this.#isSent ? undefined : this.lease.grant.mayBeExtended,
      ...feedbackFields(this.context.cluster, feedback),
    };
  }

  onRejection(): void {
    // A limit may have been renamed or removed.
    this.context.cache.expire(this.plan.resource);
  }
}
