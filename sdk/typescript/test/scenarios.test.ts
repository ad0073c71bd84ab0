/** Runs `sdk/conformance/scenarios.json`. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import * as api from "../src/index.js";
import { bound } from "./clock.js";
import { conformance, connect } from "./harness.js";

type Fields = Record<string, unknown>;
interface Step {
  at?: string;
  request: {
    method: string;
    path: string;
    body?: Fields;
    headers?: Fields;
    at_most?: Record<string, number>;
  };
  answer?: { status: number; body: unknown; headers?: Record<string, string | { url: string }> };
  delay_ms?: number;
  repeat?: boolean;
  new_key?: boolean;
}
interface Call {
  resource: string;
  load?: api.Load;
  timeout_ms?: number;
  priority?: number;
  lane?: string;
  ttl_ms?: number;
  key?: string;
  metadata?: Record<string, string>;
  used?: api.Load;
  hold_ms?: number;
  cancel_after_ms?: number;
}
interface Scenario {
  name: string;
  nodes: string[];
  down?: string[];
  client?: { patience_ms?: number; on_unavailable?: "allow"; api_key?: string };
  call: Call;
  calls?: Call[];
  steps: Step[];
  expect: Fields;
}

const OUTCOMES: Record<string, string> = {
  Rejected: "rejected",
  WaitTimeout: "wait-timeout",
  QueueFull: "queue-full",
  LoadTooLarge: "load-too-large",
  LeaseLost: "lease-lost",
  Unavailable: "unavailable",
  AuthError: "auth",
  ConfigurationError: "configuration",
  NotFound: "configuration",
  Conflict: "configuration",
  TimeoutError: "cancelled",
};
/** The client sends only what the user set, so the server's defaults are filled in for comparison. */
const ACQUIRE_DEFAULTS = { priority: 5 };

function matches({ at, request: want }: Step, node: string, request: IncomingMessage, body: Fields): boolean {
  const contains = (wanted: Fields = {}, got: (name: string) => unknown) =>
    Object.entries(wanted).every(([name, value]) => isDeepStrictEqual(got(name) ?? null, value));
  return (
    (at ?? node) === node &&
    want.method === request.method &&
    want.path === request.url &&
    contains(want.body, (name) => body[name]) &&
    contains(want.headers, (name) => request.headers[name.toLowerCase()]) &&
    Object.entries(want.at_most ?? {}).every(
      ([name, max]) => Number(body[name]) > 0 && Number(body[name]) <= max,
    )
  );
}

async function serve(t: TestContext, { nodes, down, steps }: Scenario, host: string) {
  const urls: Record<string, string> = {};
  const unexpected: string[] = [];
  const keys = new Set<unknown>();
  let position = -1;
  for (const [n, node] of nodes.entries()) {
    urls[node] = `http://${host}:${n + 1}`;
    if (down?.includes(node)) continue;
    const server = createServer(async (request, response) => {
      const sent = (await json(request).catch(() => ({}))) as Fields;
      const body = request.url?.endsWith("/acquire") ? { ...ACQUIRE_DEFAULTS, ...sent } : sent;
      const fits = (step?: Step) => step !== undefined && matches(step, node, request, body);
      if (!(steps[position]?.repeat && fits(steps[position]))) {
        if (!fits(steps[position + 1])) {
          unexpected.push(`${node} ${request.url} ${JSON.stringify(body)}`);
          return response.writeHead(500).end();
        }
        position++;
      }
      const { answer, delay_ms = 0, new_key } = steps[position] as Step;
      const key = request.headers["idempotency-key"];
      if (new_key && keys.has(key)) unexpected.push(`${node} ${request.url} repeats its key`);
      keys.add(key);
      await sleep(delay_ms, undefined, { ref: false });
      if (!answer) return response.destroy();
      for (const [name, value] of Object.entries(answer.headers ?? {})) {
        response.setHeader(name, typeof value === "string" ? value : (urls[value.url] ?? ""));
      }
      response.statusCode = answer.status;
      return response.end(typeof answer.body === "string" ? answer.body : JSON.stringify(answer.body));
    });
    await once(server.listen(0, host), "listening");
    t.after(() => server.close().closeAllConnections());
    urls[node] = `http://${host}:${(server.address() as AddressInfo).port}`;
  }
  return { urls: Object.values(urls), unexpected, remaining: () => steps.slice(position + 1) };
}

async function run(rq: api.RateQueue, [call, ...inner]: Call[], all: Fields[]): Promise<void> {
  if (!call) return;
  const positions: number[] = [];
  const seen: Fields = { outcome: "granted", degraded: false, positions };
  all.push(seen);
  try {
    await using lease = await rq.acquire(call.resource, {
      load: call.load,
      timeoutMs: call.timeout_ms,
      priority: call.priority,
      lane: call.lane,
      ttlMs: call.ttl_ms,
      idempotencyKey: call.key,
      metadata: call.metadata,
      signal: call.cancel_after_ms === undefined ? undefined : AbortSignal.timeout(call.cancel_after_ms),
      onWait: ({ position }) => positions.push(position),
    });
    Object.assign(seen, {
      fencing_token: lease.fencingToken,
      degraded: lease.degraded,
      waited_ms: lease.waitedMs,
    });
    if (call.used !== undefined) lease.report(call.used);
    await sleep(call.hold_ms ?? 0);
    await run(rq, inner, all);
    if (lease.expiresInMs === 0) {
      assert.throws(() => lease.check(), api.LeaseLost);
      assert.ok(lease.signal.aborted);
      seen.outcome = "lost";
    }
  } catch (thrown) {
    const { name, retryAfterMs, violated, noEffect, state } = thrown as api.Blocked &
      api.Unavailable &
      api.LeaseLost;
    if (!OUTCOMES[name]) throw thrown;
    Object.assign(seen, { outcome: OUTCOMES[name], retry_after_ms: retryAfterMs, no_effect: noEffect });
    Object.assign(seen, { violated, state });
  }
}

async function play(t: TestContext, scenario: Scenario, host: string): Promise<void> {
  const nodes = await serve(t, scenario, host);
  const { patience_ms = 10_000, on_unavailable, api_key } = scenario.client ?? {};
  const { rq } = connect(t, nodes.urls, {
    retryTimeoutMs: patience_ms,
    onUnavailable: on_unavailable,
    apiKey: api_key,
  });
  const began = performance.now();
  const all: Fields[] = [];
  await run(rq, scenario.calls ?? [scenario.call], all);
  const { within_ms = Infinity, ...expect } = {
    outcome: "granted",
    degraded: false,
    ...scenario.expect,
  } as Fields;
  assert.ok(performance.now() - began <= bound(Number(within_ms)), "it took too long");
  await rq.close();

  assert.deepEqual(nodes.unexpected, []);
  for (const seen of all) {
    assert.deepEqual(Object.fromEntries(Object.keys(expect).map((key) => [key, seen[key] ?? null])), expect);
  }
  assert.deepEqual(nodes.remaining(), []);
}

describe("conformance scenarios", { concurrency: 12 }, () => {
  for (const [n, scenario] of conformance<Scenario[]>("scenarios.json").entries()) {
    test(scenario.name, (t) => play(t, scenario, `127.3.0.${n + 1}`));
  }
});
