/** The URL `off`. No node runs here. */

import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { test } from "node:test";
import { Agent } from "undici";
import { ConfigurationError, type Fetch, RateQueue, type ReleaseInfo, Unavailable } from "../src/index.js";
import { connect, NOWHERE, serve } from "./harness.js";
import { CHAT, COMPLETION, outcome, post } from "./shop.js";

const original = globalThis.fetch;
let requestsToNodes = 0;
subscribe("http.client.request.start", () => requestsToNodes++);

process.env.RATEQUEUE_URL = "off";
const logged: string[] = [];
const logger = { warn: (message: string) => logged.push(message) };
const rq = new RateQueue({ logger, apiKey: "@/missing", ca: "/missing" });

test("everything is granted without a request, and the process logs that once", async () => {
  await using other = new RateQueue({
    url: "off",
    logger,
    backgroundRelease: true,
    onUnavailable: { local: 1 },
  });
  const leases = await Promise.all(Array.from({ length: 200 }, () => other.acquire("r", { lane: "José" })));
  assert.equal(new Set(leases.map(({ fencingToken }) => fencingToken)).size, 200);
  assert.deepEqual([leases[0]?.resource, leases[0]?.lane, leases[0]?.degraded], ["r", "José", false]);

  const lease = await rq.tryAcquire(["first", "second"], { load: { input: 1e9 }, ttlMs: 1 });
  assert.equal(lease?.resource, "first");
  lease.report({ input: 5 });
  await lease.extend("1m");
  await lease.feedback({ outcome: "throttled" });
  await lease.release();
  assert.equal(await rq.acquire("first", { timeoutMs: 0 }, () => rq.flush()), true);
  assert.deepEqual([requestsToNodes, logged.length], [0, 1]);
  assert.match(logged.join(), /RATEQUEUE_URL.*nothing is limited/);
});

test("arguments are still checked, and a call that needs a cluster fails", async () => {
  await assert.rejects(rq.acquire("a b"), ConfigurationError);
  await assert.rejects(rq.acquire("r", { priority: 10 }), ConfigurationError);
  const calls = [
    () => rq.resources.stats("r"),
    () => rq.resources.pause("r"),
    () => rq.templates.put("t", { limits: {} }),
    () => rq.resources.leases("r").next(),
    () => rq.dailyUsage().next(),
  ];
  for (const call of calls)
    await assert.rejects(call, { name: "ConfigurationError", message: /RATEQUEUE_URL/ });
});

test("a request reaches its provider unchanged, and the callbacks run", async (t) => {
  const fetch = t.mock.fn<Fetch>(async () => Response.json(COMPLETION));
  const released: ReleaseInfo[] = [];
  const options = {
    fetch,
    lane: "acme",
    cost: () => 0.25,
    onRelease: (info: ReleaseInfo) => released.push(info),
  };
  const request = post({ stream: true, max_tokens: 4000 });
  for (const target of [
    "openai/{model}",
    { "openai/m": { baseURL: NOWHERE }, b: { baseURL: `${NOWHERE}/b` } },
  ]) {
    assert.equal(await outcome(rq.fetch(target, options)(NOWHERE + CHAT, request)), "200");
    const [input, init] = fetch.mock.calls.at(-1)?.arguments ?? assert.fail();
    const sent = [String(input), init?.body, Object.fromEntries(new Headers(init?.headers))];
    assert.deepEqual(sent, [NOWHERE + CHAT, request.body, request.headers]);
    const { resource, lane, cost, usage } = released.pop() ?? assert.fail();
    assert.deepEqual([resource, lane, cost, usage.output], ["openai/m", "acme", 0.25, 20]);
  }
  assert.deepEqual([requestsToNodes, logged.length], [0, 1]);
});

test("install fails no request", async (t) => {
  const url = await serve(t, (_, response) => response.end());
  const dispatcher = new Agent();
  t.after(() => dispatcher.destroy());
  using _ = rq.install({ [url]: "r/{model}" });
  for (const send of [fetch, original])
    for (const init of [post(), { dispatcher } as RequestInit])
      assert.equal(await outcome(send(url, init)), "200");
});

test("a URL in the code wins over the variable", async (t) => {
  const { rq } = connect(t, NOWHERE, { retryTimeoutMs: 50 });
  // Runs after that client has closed. The other tests expect no request, in any order.
  t.after(() => {
    requestsToNodes = 0;
  });
  await assert.rejects(rq.acquire("r"), Unavailable);
  assert.ok(requestsToNodes > 0);
});
