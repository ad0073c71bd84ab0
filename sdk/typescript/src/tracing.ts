/**
 * The OpenTelemetry span of an acquire, which ends with the grant or the failure.
 *
 * Every copy of `@opentelemetry/api` 1 keeps the program's tracer provider in one global property, so this package
 * needs no dependency on it.
 */

import type { Acquisition, Grant } from "./acquire.js";
import { VERSION } from "./data.generated.js";
import { Blocked, messageOf } from "./errors.js";
import { total } from "./validate.js";

const API = Symbol.for("opentelemetry.js.api.1");
const STATUS_ERROR = 2;

type Attributes = Record<string, string | number | boolean>;

interface Span {
  setAttributes(attributes: Attributes): void;
  setStatus(status: { code: number; message: string }): void;
  recordException(error: unknown): void;
  end(): void;
}

interface TracerProvider {
  getTracer(
    name: string,
    version: string,
  ): { startActiveSpan<T>(name: string, options: { attributes: Attributes }, work: (span: Span) => T): T };
}

/** Runs `acquire` in a span, if the program has registered a tracer provider. `signal` is the caller's. */
export function traced(
  acquisition: Acquisition,
  signal: AbortSignal | undefined,
  acquire: () => Promise<Grant>,
): Promise<Grant> {
  const provider: TracerProvider | undefined = Reflect.get(globalThis, API)?.trace;
  if (!provider) return acquire();
  const { name, priority, load, lane } = acquisition;
  const attributes = {
    "ratequeue.resource": name,
    "ratequeue.priority": priority,
    "ratequeue.load": total(load),
    ...(lane !== "default" && { "ratequeue.lane": lane }),
  };
  const tracer = provider.getTracer("ratequeue", VERSION);
  return tracer.startActiveSpan("ratequeue.acquire", { attributes }, async (span) => {
    try {
      const grant = await acquire();
      recordGrant(span, grant);
      return grant;
    } catch (error) {
      if (!signal?.aborted) recordFailure(span, error);
      throw error;
    } finally {
      span.end();
    }
  });
}

function recordGrant(span: Span, { view, releaseLocal }: Grant): void {
  span.setAttributes({
    "ratequeue.resource": view.resource,
    "ratequeue.lease_id": view.id,
    "ratequeue.waited_s": (view.waited_ms ?? 0) / 1000,
    "ratequeue.degraded": releaseLocal !== undefined,
  });
}

/** A rejection is the limiter's job, and no error of the span. */
function recordFailure(span: Span, error: unknown): void {
  if (error instanceof Blocked) {
    span.setAttributes({ "ratequeue.refused": error.code ?? "degraded" });
  } else {
    span.recordException(error);
    span.setStatus({ code: STATUS_ERROR, message: messageOf(error) });
  }
}
