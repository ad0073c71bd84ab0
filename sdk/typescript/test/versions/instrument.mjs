// Libraries that hook the same requests as `install`. Nothing is exported or sent elsewhere.
import { createRequire, syncBuiltinESMExports } from "node:module";

const require = createRequire(import.meta.url);

/** Each starts its library, and returns a function that runs one step of the program under it. */
export function opentelemetry() {
  const { context, trace } = require("@opentelemetry/api");
  const { HttpInstrumentation } = require("@opentelemetry/instrumentation-http");
  const { UndiciInstrumentation } = require("@opentelemetry/instrumentation-undici");
  const { NodeTracerProvider } = require("@opentelemetry/sdk-trace-node");
  // With fixed ids, a request has the same `traceparent` in each run, unless it has lost its context.
  const idGenerator = { generateTraceId: () => "f".repeat(32), generateSpanId: () => "1".repeat(16) };
  new NodeTracerProvider({ idGenerator }).register();
  for (const each of [new HttpInstrumentation(), new UndiciInstrumentation()]) each.enable();
  require("node:http");
  syncBuiltinESMExports();
  return (number, step) => {
    const span = { traceId: `${number + 1}`.padStart(32, "0"), spanId: "2".repeat(16), traceFlags: 1 };
    return context.with(trace.setSpanContext(context.active(), span), step);
  };
}

export function msw() {
  require("msw/node").setupServer().listen({ onUnhandledRequest: "bypass" });
  return (_, step) => step();
}
