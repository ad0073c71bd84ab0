/** One request to a provider under a lease: sends it, watches the response pass, and reports to the server. */

import type { Cluster } from "./cluster.js";
import { LeaseLost, messageOf } from "./errors.js";
import type { Lease } from "./lease.js";
import { BODY, passThrough } from "./pass-through.js";
import { Attempt, type Ending, type Plan } from "./providers/attempt.js";
import type { Used } from "./providers/usage.js";
import type { ResourceCache } from "./resource-cache.js";
import { after } from "./time.js";
import type { Load } from "./types.js";
import { isUnsent } from "./unsent.js";

/** The longest that a response waits for its release. */
const RELEASE_WAIT_MS = 1000;

export class Exchange {
  readonly #attempt: Attempt;
  /** Settles when the limits are known and any early report has been sent. */
  #ready: Promise<void> = Promise.resolve();
  #ended = false;
  #onReleased = () => {};
  readonly #released = new Promise<void>((resolve) => {
    this.#onReleased = resolve;
  });

  constructor(
    private readonly context: { cluster: Cluster; cache: ResourceCache },
    private readonly lease: Lease,
    private readonly plan: Plan,
  ) {
    const { load } = plan;
    const renamed = Object.entries(load).map(([name, units]) => [shortName(name), units]);
    this.#attempt = new Attempt({
      ...plan,
      load: typeof load === "number" ? load : Object.fromEntries(renamed),
      isPriced: lease.spend !== undefined,
    });
  }

  /** `signal` is the request's own. A body that it aborts was closed by the application, and is no failure. */
  async run(send: () => Promise<Response>, signal: AbortSignal | undefined): Promise<Response> {
    const { format, provider } = this.plan.endpoint;
    const usesLimits = format !== undefined || provider.headers.length > 0;
    if (usesLimits && !this.lease.degraded) this.#ready = this.context.cache.refresh(this.lease.resource);

    let response: Response;
    try {
      response = await send();
    } catch (error) {
      await this.#end(isUnsent(error) ? "unsent" : "broken");
      throw error;
    }

    this.#attempt.receive(response.status, response.headers);
    this.#reportEarly();
    const onChunk = (chunk: Uint8Array) => {
      this.#attempt.meter?.push(chunk);
      this.#reportEarly();
    };
    const onEnd = (ending: Ending) => this.#end(ending === "broken" && signal?.aborted ? "closed" : ending);
    const onIdle = () => {
      if (this.#ended) return;
      const unread = `a response for ${this.lease.resource} was not read for ${BODY.idleMs / 1000} s`;
      this.context.cluster.warnOnce(`${unread}, so its lease was released. Cancel a stream that you leave.`);
      void this.#end("closed");
    };
    const result = await passThrough(response, { onChunk, onEnd, onIdle });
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
    return this.context.cache.known(this.lease.resource);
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
      await this.lease.reportNow(this.#inFormOfLoad(used), feedback);
    } catch (error) {
      if (error instanceof LeaseLost) return;
      // A limit may have been renamed or removed.
      this.context.cache.expire(this.lease.resource);
      const message = `cannot report the provider's rate limits for ${this.lease.resource}`;
      this.context.cluster.warnOnce(`${message}: ${messageOf(error)}`, message);
    }
  }

  /** Releases the lease. The application waits for that, because its process may exit or be frozen next. */
  async #end(ending: Ending): Promise<void> {
    if (!this.#ended) {
      this.#ended = true;
      this.context.cluster.background(this.#release(ending).finally(() => this.#onReleased()));
    }
    if (!this.lease.fast) await this.#waitForRelease();
  }

  #waitForRelease(): Promise<void> {
    return new Promise((resolve) => {
      const cancel = after(RELEASE_WAIT_MS, resolve);
      void this.#released.then(cancel).then(resolve);
    });
  }

  async #release(ending: Ending): Promise<void> {
    const { lease, context } = this;
    // An unknown output costs its estimate. Otherwise ten closed streams could use up the quota.
    const estimate = this.plan.isReserved ? this.plan.load : undefined;
    const record = () => {
      const { used, counted, countedWindowMs, feedback } = this.#attempt.finalReport(this.#view);
      lease.reportAtRelease(
        {
          used: this.#inFormOfLoad(used) ?? estimate,
          billed: this.#attempt.billed,
          counted,
          countedWindowMs,
        },
        feedback,
      );
    };
    this.#attempt.finish(ending);
    if (lease.spend !== undefined) {
      for (const warning of this.#attempt.billWarnings(lease.spend)) context.cluster.warnOnce(warning);
    } else if (this.#attempt.lacksUsage) {
      context.cluster.warnOnce(`a response for ${lease.resource} has no usage; its load stays charged.`);
    }
    // Recorded at once for `close`, and again when the limits are known.
    record();
    await this.#ready;
    record();
    await lease[Symbol.asyncDispose]();
    // A limit may have been renamed or removed.
    if (lease.reportWasRejected) context.cache.expire(lease.resource);
  }

  /** Returns the usage to report for the load, or undefined if all of the load stays charged. */
  #inFormOfLoad({ input, output }: Used): Load | undefined {
    const { load, isEstimate } = this.plan;
    const { keepsLoad } = this.#attempt;
    if (typeof load === "number") {
      const known = (input ?? 0) + (output ?? 0);
      return (input !== undefined && output !== undefined && !keepsLoad) || known > load ? known : undefined;
    }
    const known = (isEstimate ? ["input", "output"] : Object.keys(load)).flatMap((name) => {
      const amount = shortName(name) === "input" ? input : shortName(name) === "output" ? output : undefined;
      return amount === undefined || (keepsLoad && amount < (load[name] ?? 0)) ? [] : [[name, amount]];
    });
    // Unknown dimensions repeat their load, because a 0.1 server would refund them.
    return known.length > 0 ? { ...load, ...Object.fromEntries(known) } : undefined;
  }
}

/** Returns `input` for `input_tokens`, `output` for `output_tokens`, and any other name unchanged. */
function shortName(dimension: string): string {
  return dimension.replace(/^(input|output)_tokens$/, "$1");
}
