/** Runs the shared provider cases. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { classify, type Limits, observe } from "../src/providers/feedback.js";
import { detect, providerNamed } from "../src/providers/profile.js";
import { estimate, kindOf, modelOf, OutputAverage } from "../src/providers/request.js";
import { Meter } from "../src/providers/usage.js";
import { parseJson } from "../src/transport.js";
import { conformance } from "./harness.js";

type Case = Record<"name" | "provider" | "url" | "method" | "path" | "body", string> &
  Record<"load" | "model" | "used" | "outcome" | "retry_after_ms" | "observed", unknown> & {
    eof: boolean;
    status: number;
    headers: Record<string, string>;
  };
type Tables = Record<"detect" | "requests" | "usage" | "streams" | "responses", Case[]>;
const cases = conformance<Tables & { limits: Limits; now_unix: number }>("provider_cases.json");

test("detection", () => {
  for (const each of cases.detect) assert.equal(detect(new URL(each.url)), each.provider, each.url);
  assert.equal(detect(new URL("http://127.0.0.1/v1/models"), "Anthropic/JS 1.0"), "anthropic");
});

test("requests", () => {
  for (const { name, method, path, body, ...each } of cases.requests) {
    const provider = providerNamed(each.provider);
    const parsed = { json: parseJson(body), bytes: Buffer.byteLength(body) };
    const { load } = estimate(provider, kindOf(provider, method, path), parsed, new OutputAverage());
    assert.deepEqual([load, modelOf(method, path, parsed.json) ?? null], [each.load, each.model], name);
  }
});

test("a deeply nested request is estimated", () => {
  const json = JSON.parse(`{"input":${"[".repeat(100_000)}"four"${"]".repeat(100_000)}}`);
  const { load } = estimate(providerNamed("openai"), "embed", { json, bytes: 0 }, new OutputAverage());
  assert.deepEqual(load, { input: 1, output: 0 });
});

test("usage", () => {
  for (const each of cases.usage) {
    const meter = new Meter(providerNamed(each.provider), false);
    meter.push(Buffer.from(each.body));
    meter.finish(true);
    assert.deepEqual(meter.used, each.used, each.name);
  }
});

test("streams, whole and byte by byte", () => {
  for (const each of cases.streams) {
    const bytes = Buffer.from(each.body);
    for (const chunks of [[bytes], [...bytes].map((byte) => Uint8Array.of(byte))]) {
      const provider = providerNamed(each.provider);
      const meter = new Meter(provider, true);
      for (const chunk of chunks) meter.push(chunk);
      meter.finish(each.eof);
      const response = { status: 200, headers: new Headers() };
      const outcome = meter.json ? classify(provider, response, meter.json, {}).outcome : "ok";
      assert.deepEqual([meter.used, outcome], [each.used, each.outcome], each.name);
    }
  }
});

test("responses", () => {
  for (const { name, status, ...each } of cases.responses) {
    const [provider, headers] = [providerNamed(each.provider), new Headers(each.headers)];
    const feedback =
      status < 400
        ? {}
        : classify(provider, { status, headers }, parseJson(each.body), cases.limits, cases.now_unix * 1000);
    const observed = Object.entries({ ...observe(provider, headers, cases.limits), ...feedback.observed });
    assert.deepEqual(
      [
        feedback.outcome ?? "ok",
        feedback.retryAfterMs ?? null,
        Object.fromEntries(observed.map(([limit, { remaining }]) => [limit, remaining])),
      ],
      [each.outcome, each.retry_after_ms, each.observed],
      `${each.provider}: ${name}`,
    );
  }
});
