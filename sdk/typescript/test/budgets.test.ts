/** Budgets, prices, daily usage and early rejection, with a real node and the real SDKs. */

import "./clock.js";
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import Anthropic from "@anthropic-ai/sdk";
import OpenAI from "openai-current";
import { ConfigurationError, type Fetch, presets, type RateQueueError } from "../src/index.js";
import { connect, NOWHERE, startNode, startProvider, TOKENS, usedWhenIdle } from "./harness.js";
import { apiKey, chat, SDKS } from "./sdks.js";

const [node, account] = await Promise.all([startNode(), startProvider()]);
const prices = { input: 2_500_000, output: 10_000_000, cache_read: 1_250_000 };
/** The price of 10 input and 20 output tokens. */
const ONE_CALL = 225;
const CAP = 20_000;
const PATH = "/v1/chat/completions";
const POST = { method: "POST", body: JSON.stringify(chat) };

/** Creates a resource with prices, and a budget for each user. */
async function priced(t: TestContext, name: string, settings: object = {}) {
  const { rq, warnings } = connect(t, node.url);
  const cap = { kind: "rate", quota: CAP, window_ms: 86_400_000, cost: "spend" };
  await rq.templates.put(name, { match: `${name}:*`, limits: { cap } });
  const budgets = [`${name}:{metadata.user=default}`];
  await rq.resources.put(name, { ...TOKENS, prices, budgets, usage_days: 2 });
  const spent = async (user = "default") => {
    await usedWhenIdle(rq, name);
    return (await rq.resources.usage(`${name}:${user}`)).limits.cap?.used;
  };
  return { rq, warnings, spent, ...(await account(name, settings)) };
}

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}

test("a round trip keeps the settings", async (t) => {
  const { rq } = connect(t, node.url);
  const settings = { budgets: ["a:{lane}"], shadow_budgets: ["b"], prices, usage_days: 35 };
  const definition = { ...presets.openai({ rpm: 5 }), ...settings, queue: { fail_fast: true } };
  await rq.resources.put("trip", definition);
  await rq.templates.put("trip", { ...definition, match: "trip:*" });
  for (const view of [
    await rq.resources.put("trip", await rq.resources.get("trip")),
    await rq.templates.put("trip", await rq.templates.get("trip")),
  ]) {
    assert.deepEqual(view, { ...view, ...settings, queue: { ...view.queue, fail_fast: true } });
  }
  const patched = await rq.resources.patch("trip", { budgets: ["c"], prices: { output: null } });
  assert.deepEqual([patched.budgets, Object.keys(patched.prices ?? {})], [["c"], ["cache_read", "input"]]);
});

test("leases have their charges, and after a burst of releases their final spend", async (t) => {
  const { rq } = await priced(t, "lease");
  await rq.resources.patch("lease", { shadow_budgets: ["absent"] });
  const load = { input: 1000, output: 500 };
  const billed = { input: 200, cache_read: 800, output: 100 };
  const lease = await rq.acquire("lease", { load });
  assert.deepEqual(
    [lease.spend, lease.budgets, lease.overBudget],
    [7500, { "lease:default": { cap: 7500 } }, ["absent"]],
  );
  assert.throws(() => lease.report(load, { billed: {} }), ConfigurationError);
  lease.report(load, { billed });
  // The server rejects the observation.
  await lease.release({ observed: { unknown: { remaining: 1 } } });
  assert.equal(lease.spend, 2500);

  const leases = await Promise.all(
    Array.from({ length: 35 }, (_, n) => rq.acquire("lease", { load, metadata: { user: `${n}` } })),
  );
  await Promise.all(leases.map((each) => each.release({ billed })));
  assert.deepEqual(new Set(leases.map(({ spend }) => spend)), new Set([2500]));
});

for (const [name, generate] of Object.entries(SDKS)) {
  test(`${name}: a rejection is thrown once, and other users are served`, async (t) => {
    const { rq, url, spent, counts } = await priced(t, name);
    await rq.resources.setUsage(`${name}:ann`, { cap: CAP });
    const fetch = t.mock.fn<Fetch>(rq.fetch(name, { onUnavailable: "allow" }));
    const call = (user: string, stream = false) =>
      rq.options({ metadata: { user } }, () => generate(fetch, url, stream));
    const rejects = (user: string, budget: string | undefined) =>
      assert.rejects(call(user), (error: RateQueueError & { headers?: Headers }) => {
        assert.deepEqual(
          [error.status, error.headers?.get("ratequeue-budget") ?? error.budget],
          [429, budget],
        );
        return !/wait_ms is 0/.test(error.message);
      });
    await Promise.all([rejects("ann", `${name}:ann`), call("bob"), call("bob", true)]);
    assert.equal(await spent("bob"), 2 * ONE_CALL);

    await rq.resources.patch(name, { queue: { fail_fast: true } });
    await rq.resources.setUsage(name, { input: 50_000 });
    await rejects("bob", undefined);
    assert.deepEqual([fetch.mock.callCount(), (await counts()).requests], [4, 2]);
  });
}

test("tenants spend their caps, and daily usage equals the provider's bill", async (t) => {
  const { rq, url, counts, spent } = await priced(t, "bill", {
    prices: { m: { input: "2.5", cache_write: "2.5", cache_read: "1.25", output: "10" } },
    limits: { requests: 10_000 },
    auto_cache: true,
    error_fraction: 0.2,
  });
  const options = {
    apiKey,
    baseURL: url,
    maxRetries: 0,
    fetch: rq.fetch("bill", { load: { input: 1210, output: 20 } }),
  };
  const [gpt, claude] = [new OpenAI(options), new Anthropic(options)];
  const send = (user: string, n: number) => {
    const text = user.padEnd(4800, "?");
    const system = [{ type: "text" as const, text, cache_control: { type: "ephemeral" as const } }];
    return n % 2
      ? claude.messages.stream({ ...chat, system, metadata: { user_id: user } }).finalMessage()
      : gpt.chat.completions.create({ model: "m", user, messages: [{ role: "user", content: text }] });
  };
  const work = async (user: string) => {
    const failures: number[] = [];
    for (let n = 0; n < 50 && failures.at(-1) !== 429; n++)
      await send(user, n).catch(({ status }) => failures.push(status));
    return failures;
  };
  const users = ["ann", "bob", "eve"];
  const failures = await Promise.all(
    users.map((user) =>
      rq.options({ lane: user }, () => rq.options({ metadata: { user } }, () => work(user))),
    ),
  );
  assert.deepEqual(new Set(failures.flat()), new Set([400, 429, 500]));

  const { bill } = await counts();
  for (const user of users) {
    const lines = bill.filter((line) => line.user === user);
    const cost = lines.reduce((sum, line) => sum + Math.ceil(Number(`${line.cost}e6`)), 0);
    assert.ok(lines.some((line) => line.cache_read > 0));
    assert.ok(cost <= CAP && cost + 3225 > CAP, `${user} spent ${cost}`);
    assert.equal(await spent(user), cost);
    const rows = await all(rq.dailyUsage({ prefix: "bill", lane: user }));
    assert.equal(
      rows.reduce((sum, row) => sum + (row.spend ?? 0), 0),
      cost,
    );
    const [month] = await all(rq.dailyUsage({ prefix: "bill", lane: user, period: "month" }));
    assert.deepEqual([month?.month, month?.spend], [rows[0]?.day.slice(0, 7), rows[0]?.spend]);
  }
  assert.deepEqual(await all(rq.dailyUsage({ from: "2020-01-01", to: "2020-01-31" })), []);
  await assert.rejects(all(rq.dailyUsage({ from: "yesterday" })), ConfigurationError);
});

test("install obeys and removes the metadata header, and bills nothing that was not sent", async (t) => {
  const { rq, url, spent, counts } = await priced(t, "header");
  using _ = rq.install({ [url]: "header", [NOWHERE]: "header" });
  const post = (value: string, send: Fetch = fetch) =>
    send(url + PATH, { ...POST, headers: { "RateQueue-Metadata": value } });
  await (await post("job=a%2Cb, user=auth0|1")).text();
  assert.equal((await counts()).last.headers["ratequeue-metadata"], undefined);
  for (const value of ["ann", "=ann", "user=%", "user=a,user=b", "user=é", "user="])
    assert.equal((await post(value)).status, 400, value);
  await assert.rejects(fetch(NOWHERE + PATH, POST));
  assert.deepEqual([await spent("auth0%7C1"), await spent()], [ONE_CALL, 0]);

  await (await post("user=bob", rq.fetch("header", { ignoreHeaders: true }))).text();
  assert.deepEqual([await spent("bob"), await spent()], [0, ONE_CALL]);
});

test("the error of a budget says nothing about the resource", async (t) => {
  const { rq, url, counts } = await priced(t, "fault");
  await rq.resources.put("small", { limits: { cap: { kind: "rate", quota: 50, window_ms: 60_000 } } });
  const form = new FormData();
  form.set("model", "m");
  // Without a budget, the estimate would be lowered, and the form would be sent without a lease.
  for (const [budget, body] of [
    ["small", POST.body],
    ["absent", form],
  ] as const) {
    await rq.templates.put("models", { match: "models/*", ...TOKENS, budgets: [budget] });
    const { status, headers } = await rq.fetch("models/{model}")(url + PATH, { ...POST, body });
    assert.deepEqual([status, headers.get("ratequeue-budget")], [400, budget]);
  }
  assert.equal((await counts()).requests, 0);
});

test("a budget marks no deployment as failing", async (t) => {
  const byProxy = { status: 429, headers: { "ratequeue-budget": "other", "retry-after": "86400" } };
  const [east, west] = [await priced(t, "east", { script: Array(3).fill(byProxy) }), await priced(t, "west")];
  const { rq } = east;
  const pool = rq.fetch({ east: { baseURL: east.url }, west: { baseURL: west.url } });
  const post = (user: string) => rq.options({ metadata: { user } }, () => pool(east.url + PATH, POST));
  for (const name of ["east", "west"]) await rq.resources.setUsage(`${name}:ann`, { cap: CAP });
  for (let n = 0; n < 3; n++)
    assert.match((await post("ann")).headers.get("ratequeue-budget") ?? "", /:ann$/);
  for (let n = 0; n < 4; n++) await (await post("bob")).text();
  assert.deepEqual([await east.spent("bob"), await west.spent("bob")], [ONE_CALL, 3 * ONE_CALL]);
});

test("an inexact bill warns once, and keeps the given load", async (t) => {
  const stream = (content: string) => ({
    headers: { "content-type": "text/event-stream" },
    chunks: [{ text: `data: ${JSON.stringify({ choices: [{ delta: { content } }] })}\n\ndata: [DONE]\n\n` }],
  });
  const [empty, exact] = [{ body: {} }, { body: { usage: { prompt_tokens: 10, completion_tokens: 20 } } }];
  const given = { input: 1000, output: 500 };
  const background = { background: true, max_output_tokens: 700 };
  const cases = [
    [undefined, PATH, chat, stream("42"), 35, "no usage"],
    [given, PATH, chat, stream("42"), 7500, "no usage"],
    [given, PATH, chat, stream("abcd".repeat(600)), 8500, "no usage"],
    [given, PATH, chat, { body: { usage: { prompt_tokens: 4 } } }, 7500, "no usage"],
    [given, PATH, chat, exact, ONE_CALL, ""],
    [undefined, "/v1/responses", background, empty, 7000, "no usage"],
    [given, "/v1/responses", background, empty, 9500, "no usage"],
    [given, "/v1/responses", { ...background, max_output_tokens: 5 }, empty, 7500, "no usage"],
    [undefined, "/v1/images/generations", {}, exact, ONE_CALL, ""],
    [{ output: 500 }, PATH, chat, exact, ONE_CALL, ""],
    [{ pages: 5 }, PATH, chat, exact, 5, "input is not billed"],
  ] as const;
  for (const [n, [load, path, body, reply, spend, warning]] of cases.entries()) {
    await t.test(`case ${n}`, async (t) => {
      const script = Array(2).fill({ status: 200, ...reply });
      const { rq, url, spent, warnings } = await priced(t, `inexact${n}`, { script });
      if (load && "pages" in load) await rq.resources.patch(`inexact${n}`, { prices: { pages: 1_000_000 } });
      const send = rq.fetch(`inexact${n}`, { load, provider: "openai" });
      for (const _ of script) await (await send(url + path, { ...POST, body: JSON.stringify(body) })).text();
      assert.equal(await spent(), 2 * spend);
      assert.deepEqual(
        warnings.map((text) => text.includes(warning)),
        warning ? [true] : [],
      );
    });
  }
});

test("a load with input_tokens and output_tokens is corrected like one with input and output", async (t) => {
  const headers = { "content-type": "text/event-stream" };
  const chunks = [{ text: `data: ${JSON.stringify({ choices: [{ delta: { content: "42" } }] })}\n\n` }];
  const script = [
    { status: 200, body: { usage: { prompt_tokens: 10, completion_tokens: 20 } } },
    { status: 200, body: { error: { code: 500 } } },
    { status: 200, headers, chunks, end: "hang" },
  ];
  const { rq, url, spent } = await priced(t, "alias", { script });
  const send = rq.fetch("alias", { load: { input_tokens: 1000, output_tokens: 500 }, provider: "openai" });
  for (const _ of script.slice(1)) await (await send(url + PATH, POST)).text();
  assert.equal(await spent(), ONE_CALL + 2500);

  // A stream that the application closes keeps its load.
  const reader = (await send(url + PATH, POST)).body?.getReader();
  await reader?.read();
  await reader?.cancel();
  assert.equal(await spent(), ONE_CALL + 2500 + 7500);
  assert.equal((await all(rq.dailyUsage({ prefix: "alias" })))[0]?.used, 30 + 1000 + 1500);
});

test("a throttled lease is billed only after the outcome ok", async (t) => {
  const { rq } = await priced(t, "retry");
  for (const [way, spend] of [
    ["none", 0],
    ["feedback", 1000],
    ["release", 1000],
  ] as const) {
    const lease = await rq.acquire("retry", { load: { input: 1000 } });
    await lease.feedback({ outcome: "throttled", retryAfterMs: 1 });
    lease.report({ input: 400 });
    if (way === "feedback") await lease.feedback({ outcome: "ok" });
    await lease.release(way === "release" ? { outcome: "ok" } : {});
    assert.equal(lease.spend, spend, way);
  }
});

test("options merge metadata by key", async (t) => {
  const { rq, url, spent } = await priced(t, "merge");
  const send = rq.fetch("merge", { metadata: { user: "zed" } });
  const traced = () =>
    rq.options({ metadata: { trace: "1" } }, async () => (await send(url + PATH, POST)).text());
  await traced();
  await rq.options({ metadata: { user: "ann" } }, traced);
  assert.deepEqual([await spent("zed"), await spent("ann"), await spent()], [ONE_CALL, ONE_CALL, 0]);
  assert.equal((await rq.options({ metadata: "ann" as never }, () => send(url + PATH, POST))).status, 400);
});

test("the limits follow the charge on arrival, and the budget the real usage", async (t) => {
  const { rq, url, spent } = await priced(t, "arrival", { headers: false, output: 20 });
  await rq.resources.put("arrival", {
    ...presets.azure({ tpm: 5000 }),
    prices,
    budgets: ["arrival:default"],
  });
  const send = rq.fetch("arrival", { provider: "azure" });
  const body = JSON.stringify({ ...chat, max_tokens: 1000 });
  await (await send(url + PATH, { method: "POST", body })).text();
  assert.equal(await spent(), ONE_CALL);
  assert.equal((await rq.resources.usage("arrival")).limits.tpm?.used, 1010);
  assert.equal((await all(rq.dailyUsage({ prefix: "arrival" })))[0]?.used, 30);
});

test("a load for prompts is not the price of other requests", async (t) => {
  const image = { usage: { input_tokens: 40, output_tokens: 300 } };
  const batch = { usage: { input_tokens: 0, output_tokens: 0 } };
  const script = [{ data: [] }, { input_tokens: 5 }, image, {}, batch].map((body) => ({ status: 200, body }));
  const { rq, url, spent } = await priced(t, "other", { script });
  const send = rq.fetch("other", { load: { input: 1000, output: 500 }, provider: "openai" });
  for (const [path, request, total] of [
    ["/v1/models", {}, 0],
    ["/v1/responses/input_tokens", POST, 0],
    ["/v1/images/generations", POST, 3100],
    ["/v1/audio/speech", POST, 3100 + 7500],
    ["/v1/batches", POST, 3100 + 2 * 7500],
  ] as const) {
    await (await send(url + path, request)).text();
    assert.equal(await spent(), total, path);
  }
  assert.equal((await all(rq.dailyUsage({ prefix: "other" })))[0]?.used, 340 + 2 * 1500);
});
