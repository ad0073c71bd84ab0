/** The span of an acquire, with OpenTelemetry's own SDK. Spans stay in memory. */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { NotFound } from "../../src/index.js";
import { connect, NOWHERE, ONE_SLOT, PACKAGE, serve, startNode, until } from "../harness.js";

const require = createRequire(join(PACKAGE, "test/versions/package.json"));
const { trace, SpanStatusCode } = require("@opentelemetry/api");
const sdk = require("@opentelemetry/sdk-trace-node");
const exporter = new sdk.InMemorySpanExporter();
new sdk.NodeTracerProvider({ spanProcessors: [new sdk.SimpleSpanProcessor(exporter)] }).register();
const node = await startNode();
const original = globalThis.fetch;

const lastSpan = () => exporter.getFinishedSpans().at(-1);

test("the span of a request shows its wait, inside the program's span", async (t) => {
  const { rq } = connect(t, node.url);
  await rq.resources.put("waits", ONE_SLOT);
  const url = await serve(t, (_, response) => response.end());
  using _ = rq.install({ [url]: "waits" }, { lane: "acme", priority: 2 });
  for (const send of [fetch, original]) {
    const held = await rq.acquire("waits");
    const parent = trace.getTracer("app").startActiveSpan("chat", async (span: { spanContext(): object }) => {
      await (await send(url)).text();
      return span.spanContext();
    });
    await until(async () => (await rq.resources.stats("waits")).queue_depth === 1);
    await sleep(200);
    await held.release();
    const { spanId } = await parent;
    const { name, attributes, parentSpanContext, duration } = lastSpan();
    const { "ratequeue.lease_id": id, "ratequeue.waited_s": waited, ...others } = attributes;
    assert.deepEqual([name, parentSpanContext.spanId, typeof id], ["ratequeue.acquire", spanId, "string"]);
    assert.ok(waited >= 0.1 && waited <= duration[0] + duration[1] / 1e9 + 0.1, `waited ${waited} s`);
    assert.deepEqual(others, {
      "ratequeue.resource": "waits",
      "ratequeue.priority": 2,
      "ratequeue.load": 1,
      "ratequeue.lane": "acme",
      "ratequeue.degraded": false,
    });
  }
});

test("a rejection is no error of the span, but a missing resource is", async (t) => {
  const { rq } = connect(t, node.url);
  await rq.resources.put("full", ONE_SLOT);
  await using _ = await rq.acquire("full");
  assert.equal(await rq.tryAcquire("full", { load: { input: 1, output: 0 } }), null);
  assert.equal(lastSpan().status.code, SpanStatusCode.UNSET);
  assert.deepEqual(lastSpan().attributes, {
    "ratequeue.resource": "full",
    "ratequeue.priority": 5,
    "ratequeue.load": 1,
    "ratequeue.refused": "limit-exceeded",
  });
  await assert.rejects(rq.acquire("missing"), NotFound);
  assert.deepEqual([lastSpan().status.code, lastSpan().events[0].name], [SpanStatusCode.ERROR, "exception"]);
});

test("the outage mode's grant is degraded", async (t) => {
  await connect(t, NOWHERE, { onUnavailable: "allow", retryTimeoutMs: 50 }).rq.acquire("r", () => {});
  assert.equal(lastSpan().attributes["ratequeue.degraded"], true);
});
