/** The URL `off`. No node runs here. */

import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { test } from "node:test";
import { Agent } from "undici";
import { type Fetch, RateQueue, type ReleaseInfo } from "../src/index.js";
import { NOWHERE, serve } from "./harness.js";
import { CHAT, COMPLETION, outcome, post } from "./shop.js";

const original = globalThis.fetch;
let requestsToNodes = 0;
subscribe("http.client.request.start", () => requestsToNodes++);

process.env.RATEQUEUE_URL = "off";
const logged: string[] = [];
const logger = { warn: (message: string) => logged.push(message) };
const rq = new RateQueue({ logger, apiKey: "@/missing", ca: "/missing" });

test("a lease sends no request", async () => {
  await using other = new RateQueue({ logger, backgroundRelease: true, onUnavailable: { local: 1 } });
  const leases = await Promise.all([other.acquire("r"), other.acquire(["first", "second"])]);
  for (const lease of leases) {
    await lease.extend("1m");
    await lease.feedback({ outcome: "throttled" });
    await lease.release();
  }
  assert.equal(requestsToNodes, 0);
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
