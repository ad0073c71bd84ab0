/** One request to a provider under a lease: sends it, watches the response pass, and reports to the server. */

import type { Cluster } from "./cluster.js";
import { LeaseLost, messageOf } from "./errors.js";
import type { Lease } from "./lease.js";
import { Attempt, type Ending, type Plan } from "./providers/attempt.js";
import type { Used } from "./providers/usage.js";
import type { ResourceCache } from "./resource-cache.js";
import { after } from "./time.js";
import type { Load } from "./types.js";
import { isUnsent } from "./unsent.js";

/** Bytes read ahead of the application, so that a short body that it ignores still ends the lease. */
const READ_AHEAD_BYTES = 64 << 10;
/** The longest that an error response waits for its report, which must precede the SDK's retry. */
const ERROR_REPORT_MS = 1000;

export class Exchange {
  readonly #attempt: Attempt;
  /** Settles when the limits are known and any early report has been sent. */
  #ready: Promise<void> = Promise.resolve();
  #ended = false;
  #onReleased = () => {};

  constructor(
    private readonly context: { cluster: Cluster; cache: ResourceCache },
    private readonly lease: Lease,
    private readonly plan: Plan,
  ) {
    this.#attempt = new Attempt(plan);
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
      this.#end(isUnsent(error) ? "unsent" : "broken");
      throw error;
    }

    this.#attempt.receive(response.status, response.headers);
    this.#reportEarly();
    const onChunk = (chunk: Uint8Array) => {
      this.#attempt.meter?.push(chunk);
      this.#reportEarly();
    };
    const onEnd = (ending: Ending) => this.#end(ending === "broken" && signal?.aborted ? "closed" : ending);
    const result = passThrough(response, onChunk, onEnd);
    if (response.status >= 400) {
      await new Promise<void>((resolve) => {
        const cancel = after(ERROR_REPORT_MS, resolve);
        this.#onReleased = () => {
          cancel();
          resolve();
        };
      });
    }
    return result;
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

  #end(ending: Ending): void {
    if (this.#ended) return;
    this.#ended = true;
    this.context.cluster.background(this.#release(ending).finally(() => this.#onReleased()));
  }

  async #release(ending: Ending): Promise<void> {
    const { lease, context } = this;
    const record = () => {
      const { used, feedback } = this.#attempt.finalReport(this.#view);
      lease.reportAtRelease(this.#inFormOfLoad(used), feedback);
    };
    this.#attempt.finish(ending);
    if (this.#attempt.lacksUsage) {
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
    if (typeof load === "number") {
      const known = (input ?? 0) + (output ?? 0);
      return (input !== undefined && output !== undefined) || known > load ? known : undefined;
    }
    const known = Object.entries({ input, output }).filter(
      ([name, amount]) => amount !== undefined && (isEstimate || name in load),
    );
    // Unknown dimensions repeat their load, because a 0.1 server would refund them.
    return known.length > 0
      ? { ...load, ...(Object.fromEntries(known) as Record<string, number>) }
      : undefined;
  }
}

/** Returns an equivalent response whose chunks are shown to `onChunk` as they pass. */
function passThrough(
  response: Response,
  onChunk: (chunk: Uint8Array) => void,
  onEnd: (ending: Ending) => void,
): Response {
  const empty = [101, 204, 205, 304].includes(response.status);
  if (empty || typeof response.body?.getReader !== "function") {
    onEnd("eof");
    return response;
  }

  const reader = response.body.getReader();
  // Covers a failure while the application is not reading.
  reader.closed.catch(() => onEnd("broken"));
  const body = new ReadableStream<Uint8Array>(
    {
      async pull(controller) {
        const { done, value } = await reader.read();
        if (done) {
          onEnd("eof");
          controller.close();
        } else {
          onChunk(value);
          controller.enqueue(value);
        }
      },
      cancel(reason) {
        onEnd("closed");
        return reader.cancel(reason);
      },
    },
    { highWaterMark: READ_AHEAD_BYTES, size: (chunk) => chunk?.byteLength ?? 0 },
  );

  const { status, statusText, headers, ok, url, redirected, type } = response;
  // The constructor rejects a status above 599 and cannot set the other properties.
  const result = new Response(body, { status: Math.min(status, 599), headers });
  for (const [name, value] of Object.entries({ status, statusText, ok, url, redirected, type })) {
    Object.defineProperty(result, name, { value });
  }
  return result;
}
