/** `{lane}` in resource names, and the warnings about many tenants. */

import "./clock.js";
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster } from "../src/cluster.js";
import { ConfigurationError, type Fetch, type Id } from "../src/index.js";
import { Settings } from "../src/settings.js";
import { conformance, connect, ONE_SLOT, startNode } from "./harness.js";

const { url } = await startNode();
const { placeholders } = conformance<{
  placeholders: { template: string; lane?: Id; model?: string; name: string | null }[];
}>("names.json");
const API = "http://127.0.0.1:1/v1";
const post = (model: string | null = "m") => ({ method: "POST", body: JSON.stringify({ model }) });
const ok: Fetch = async () => Response.json({});

async function withTemplate(t: TestContext, prefix: string) {
  const connection = connect(t, url);
  await connection.rq.templates.put(prefix, { ...ONE_SLOT, match: `${prefix}/*` });
  return connection;
}

test("placeholders", async (t) => {
  const { rq } = connect(t, url);
  for (const { template, lane, model, name } of placeholders) {
    if (name) await rq.resources.put(name, ONE_SLOT);
    const held = async () => Response.json(name && (await rq.resources.stats(name)).held);
    const send = async () => rq.fetch(template, { lane, fetch: held })(API, post(model ?? null));
    // An invalid fallback fails before any request.
    const response = await send().catch((error) => assert.ok(error instanceof ConfigurationError));
    if (name) assert.equal(await response?.json(), 1, name);
    else assert.equal(response?.status ?? 400, 400, template);
  }
});

test("a 429 pauses only its tenant, however the lane is given", async (t) => {
  const { rq } = await withTemplate(t, "paused");
  const throttle: Fetch = async () => new Response("", { status: 429, headers: { "retry-after": "60" } });
  await (await rq.fetch("paused/{lane}", { lane: "a|b", fetch: throttle })(API)).text();

  const limited = rq.fetch("paused/{lane}", { timeoutMs: 0, fetch: ok });
  const outcome = async (response: Response) => {
    await response.text();
    return response.headers.get("ratequeue-error");
  };
  for (const [lane, expected] of [["a|b", "paused"] as const, ["c", null] as const]) {
    assert.equal(await outcome(await rq.options({ lane }, () => limited(API))), expected);
    assert.equal(await outcome(await limited(API, { headers: { "RateQueue-Lane": lane } })), expected);
  }
});

test("an invalid lane fails a form too", async (t) => {
  const { rq } = await withTemplate(t, "form");
  const body = new FormData();
  body.set("model", "m");
  const limited = rq.fetch("form/{lane}/{model}", { lane: "x".repeat(129), fetch: ok });
  assert.equal((await limited(API, { method: "POST", body })).status, 400);
});

test("each tenant overflows on its own in a pool", async (t) => {
  const { rq } = await withTemplate(t, "pool");
  const deployments = {
    "pool/a/{lane}/{model}": { baseURL: `${API}/a` },
    "pool/b/{lane}": { baseURL: `${API}/b` },
  };
  const limited = rq.fetch(deployments, { timeoutMs: 0, fetch: async (to) => Response.json(String(to)) });
  await using _ = await rq.acquire("pool/a/busy/m");
  const sent = async (lane: string) =>
    (await rq.options({ lane }, () => limited(`${API}/a/chat/completions`, post()))).json();
  assert.equal(await sent("busy"), `${API}/b/chat/completions`);
  assert.equal(await sent("idle"), `${API}/a/chat/completions`);
});

test("a warning about each of many tenants does not flood the log", async () => {
  const warnings: string[] = [];
  const cluster = new Cluster(new Settings({ url, logger: { warn: (text) => warnings.push(text) } }));
  const began = performance.now();
  const warn = (tenant: number) => cluster.warnOnce(`a response for many/${tenant} has no usage`);
  for (let tenant = 0; tenant < 2000; tenant++) warn(tenant);
  const logged = warnings.length;
  assert.ok(logged >= 1024 && logged <= 1025 + (performance.now() - began) / 1000, `${logged} warnings`);
  await sleep(1100);
  warn(2000);
  assert.equal(warnings.length, logged + 1);
});
