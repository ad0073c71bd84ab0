/** One request to a provider under a lease: feedback from its headers, usage from its body. */

import { LeaseLost, messageOf } from "./errors.js";
import type { Context } from "./fetch.js";
import type { Lease } from "./lease.js";
import { classify, type Limits, observe } from "./providers/feedback.js";
import type { Provider } from "./providers/profile.js";
import type { OutputAverage } from "./providers/request.js";
import { Meter, type Used } from "./providers/usage.js";
import { after } from "./time.js";
import type { Feedback, Load } from "./types.js";
import { total } from "./validate.js";

/** Bytes read ahead of the application, so that a short body that it ignores still ends the lease. */
const READ_AHEAD_BYTES = 64 << 10;
/** The longest that an error response waits for its report, which must precede the SDK's retry. */
const ERROR_REPORT_MS = 1000;

export interface Plan {
  provider: Provider;
  load: Load;
  /** True if the response has usage. */
  metered: boolean;
  /** Set if the load was taken from this average. */
  average: OutputAverage | undefined;
}

type End = "complete" | "cancelled" | "failed";

export class Exchange {
  /** Settles when the limits are known and the headers have been reported. */
  #ready: Promise<void> = Promise.resolve();
  #ended = false;

  constructor(
    private readonly context: Context,
    private readonly lease: Lease,
    private readonly plan: Plan,
  ) {}

  async run(send: () => Promise<Response>): Promise<Response> {
    const { provider, metered } = this.plan;
    const usesLimits = provider.headers.length > 0 || provider.rejections.some((rule) => rule.exhausts);
    if (usesLimits && !this.lease.degraded) this.#ready = this.context.cache.refresh(this.lease.resource);

    let response: Response;
    try {
      response = await send();
    } catch (error) {
      void this.lease.release({ outcome: "failed" });
      throw error;
    }

    const failed = response.status >= 400;
    if (!failed) this.#ready = this.#ready.then(() => this.#reportHeaders(response));
    const stream = !failed && /^text\/event-stream/i.test(response.headers.get("content-type") ?? "");
    const meter = failed || (metered && response.ok) ? new Meter(provider, stream) : undefined;

    let onReleased = () => {};
    const finish = (end: End) => {
      if (this.#ended) return;
      this.#ended = true;
      this.context.cluster.background(this.#release(response, meter, end).finally(() => onReleased()));
    };
    const result = passThrough(response, (chunk) => meter?.push(chunk), finish);
    if (failed) {
      await new Promise<void>((resolve) => {
        const cancel = after(ERROR_REPORT_MS, resolve);
        onReleased = () => {
          cancel();
          resolve();
        };
      });
    }
    return result;
  }

  get #limits(): Limits {
    return this.context.cache.known(this.lease.resource)?.limits ?? {};
  }

  async #reportHeaders({ headers }: Response): Promise<void> {
    const observed = observe(this.plan.provider, headers, this.#limits);
    if (Object.keys(observed).length === 0) return;
    try {
      await this.lease.feedback({ observed });
    } catch (error) {
      if (error instanceof LeaseLost) return;
      // A limit may have been renamed or removed.
      this.context.cache.expire(this.lease.resource);
      const message = `cannot report the provider's rate limits for ${this.lease.resource}`;
      this.context.cluster.warnOnce(`${message}: ${messageOf(error)}`, message);
    }
  }

  async #release(response: Response, meter: Meter | undefined, end: End): Promise<void> {
    const { provider } = this.plan;
    meter?.finish(end === "complete");
    // Recorded first, so that `close` sends the usage too.
    if (meter && response.ok) this.#reportUsage(meter.used, end === "complete");
    await this.#ready;

    let feedback: Feedback = end === "failed" && !meter?.done ? { outcome: "failed" } : {};
    if (response.status >= 400) {
      feedback = classify(provider, response, meter?.json, this.#limits);
      const observed = { ...observe(provider, response.headers, this.#limits), ...feedback.observed };
      feedback.observed = Object.keys(observed).length > 0 ? observed : undefined;
    } else if (meter?.stream && meter.json !== undefined) {
      feedback = classify(provider, { status: 200, headers: response.headers }, meter.json, this.#limits);
    }
    if (Object.keys(feedback).length === 0) await this.lease[Symbol.asyncDispose]();
    else await this.lease.release(feedback);
  }

  #reportUsage(used: Used, complete: boolean): void {
    const { load, average } = this.plan;
    if (used.output !== undefined) average?.add(used.output);
    if (this.lease.released) return;
    if (typeof load === "number") {
      if (used.input !== undefined && used.output !== undefined) this.lease.report(total(used));
    } else {
      const known = Object.entries(used).filter(([name]) => name in load);
      // Unknown dimensions repeat their load, because a 0.1 server would refund them.
      if (known.length > 0) this.lease.report({ ...load, ...Object.fromEntries(known) });
    }
    if (complete && Object.keys(used).length === 0) {
      this.context.cluster.warnOnce(
        `a response for ${this.lease.resource} has no usage; its load stays charged.`,
      );
    }
  }
}

/** Returns an equivalent response whose chunks are shown to `onChunk` as they pass. */
function passThrough(
  response: Response,
  onChunk: (chunk: Uint8Array) => void,
  onEnd: (end: End) => void,
): Response {
  const empty = [101, 204, 205, 304].includes(response.status);
  if (empty || typeof response.body?.getReader !== "function") {
    onEnd("complete");
    return response;
  }

  const reader = response.body.getReader();
  // Covers a failure while the application is not reading.
  reader.closed.catch(() => onEnd("failed"));
  const body = new ReadableStream<Uint8Array>(
    {
      async pull(controller) {
        const { done, value } = await reader.read();
        if (done) {
          onEnd("complete");
          controller.close();
        } else {
          onChunk(value);
          controller.enqueue(value);
        }
      },
      cancel(reason) {
        onEnd("cancelled");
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
