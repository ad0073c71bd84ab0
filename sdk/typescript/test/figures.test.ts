/** The application's own price of a request, and the figures that it gets back. */

import "./clock.js";
import assert from "node:assert/strict";
import { test } from "node:test";
import { ConfigurationError, type Cost, NotFound, type ReleaseInfo } from "../src/index.js";
import { connect, NOWHERE, startNode, until } from "./harness.js";
import { CAP, CHAT, COMPLETION, json, ONE_CALL, openShop, outcome, post, stream } from "./shop.js";

const node = await startNode();
const lane = "acme";
/** Twice the resource's prices. */
const double: Cost = (_, { input, output }) => (2 * input + 20 * output) / 1e6;

test("cost gets the model, the billed units and the response's details", async (t) => {
  const { rq, name, url, provider, invoice, spent } = await openShop(t, node.url);
  const usage = { ...COMPLETION.usage, prompt_tokens_details: { cached_tokens: 4 }, inference_geo: "us" };
  provider.respond = (response) => json(response, { ...COMPLETION, usage, service_tier: "flex" });
  const cost = t.mock.fn<Cost>(() => "0.0125");
  await outcome(rq.fetch(name, { lane, cost })(url + CHAT, post()));
  const [model, units, { headers, ...details }] = cost.mock.calls[0]?.arguments ?? assert.fail();
  assert.deepEqual([model, units], ["m", { input: 6, cache_read: 4, cache_write: 0, output: 20 }]);
  assert.deepEqual(details, { serviceTier: "flex", region: "us", model: "m-2026", usage, status: 200 });
  assert.equal(headers.get("content-type"), "application/json");
  assert.deepEqual([await invoice(), await spent()], [{ measured: 12_500, estimated: 0 }, 12_500]);
});

test("the resource's prices apply if cost returns nothing, and as an estimate if it fails", async (t) => {
  const fails = { measured: 0, estimated: ONE_CALL };
  const cases: [cost: () => unknown, expected: object][] = [
    [() => undefined, { measured: ONE_CALL, estimated: 0 }],
    [() => 0, { measured: 0, estimated: 0 }],
    [() => (0.1 + 0.2) / 100, { measured: 3000, estimated: 0 }],
    [() => 1.1e-6, { measured: 2, estimated: 0 }],
    [() => assert.fail("unknown model"), fails],
    [() => Promise.reject(new Error("async")), fails],
    ...[-1, Number.NaN, 1e10, "", "$1", true].map((amount): [() => unknown, object] => [() => amount, fails]),
  ];
  for (const [n, [cost, expected]] of cases.entries()) {
    const { rq, name, url, invoice, warnings } = await openShop(t, node.url);
    assert.equal(await outcome(rq.fetch(name, { lane, cost: cost as Cost })(url + CHAT, post())), "200");
    assert.deepEqual([await invoice(), warnings.length], [expected, Number(expected === fails)], `case ${n}`);
  }
});

test("only the guessed share of a cost is an estimate", async (t) => {
  const { rq, name, url, provider, invoice } = await openShop(t, node.url);
  const start = { type: "message_start", message: { usage: { input_tokens: 900, output_tokens: 0 } } };
  provider.respond = (response) => stream(response, start, { delta: { text: "abcd".repeat(50) } });
  const reader = (
    await rq.fetch(name, { lane, cost: double })(`${url}/v1/messages`, post())
  ).body?.getReader();
  await reader?.read();
  await reader?.cancel();
  assert.deepEqual(await invoice(), { measured: 1800, estimated: 1000 });
});

test("cost prices the provider's units on a resource without prices, whatever the load", async (t) => {
  const { rq, name, url, provider, invoice } = await openShop(t, node.url, { prices: {}, budgets: [] });
  const send = rq.fetch(name, { cost: double, load: 1, provider: "openai" });
  for (const path of [CHAT, "/v1/images/generations"]) await outcome(send(url + path, post()));
  assert.deepEqual(await invoice(), { measured: 4 * ONE_CALL, estimated: 0 });

  // A stream that is stopped before its usage is not free: it has the prompt and the usual 200 tokens.
  provider.respond = (response) => stream(response, { choices: [{ delta: { content: "abcd" } }] });
  await (await send(url + CHAT, post({ stream: true }))).body?.cancel();
  assert.deepEqual(await invoice(), { measured: 4 * ONE_CALL, estimated: 4020 });
});

test("a request that is rejected or not sent has no cost", async (t) => {
  const { rq, name, url, provider, invoice } = await openShop(t, node.url);
  provider.respond = (response) => response.writeHead(400).end();
  const send = rq.fetch(name, { lane, cost: () => 1 });
  assert.equal(await outcome(send(url + CHAT, post())), "400");
  await assert.rejects(send(NOWHERE + CHAT, post()));
  assert.deepEqual(await invoice(), { measured: 0, estimated: 0 });
});

for (const backgroundRelease of [false, true]) {
  test(`onRelease gets the figures of each request, with backgroundRelease ${backgroundRelease}`, async (t) => {
    const { name, url } = await openShop(t, node.url);
    const { rq } = connect(t, node.url, { backgroundRelease });
    const infos: ReleaseInfo[] = [];
    const send = rq.fetch(name, { onRelease: (info) => infos.push(info) });
    // Concurrent acquires share a batch.
    const users = Array.from({ length: 40 }, (_, n) => `user ${n}`);
    const sendAs = (user: string) =>
      rq.options({ lane: user, metadata: { user } }, () => outcome(send(url + CHAT, post())));
    await Promise.all(users.map(sendAs));
    await rq.flush();
    assert.deepEqual(infos.map((info) => info.lane).sort(), users.sort());
    for (const { lane, waitedMs, budgets, ...info } of infos) {
      const usage = { input: 10, output: 20 };
      const expected = { resource: name, model: "m", metadata: { user: lane }, usage };
      assert.deepEqual(info, { ...expected, cost: ONE_CALL / 1e6, estimatedCost: 0 });
      const { remaining, quota } = budgets[`${name}:${encodeURIComponent(lane)}`]?.cap ?? {};
      assert.deepEqual([remaining, quota, waitedMs], [CAP - ONE_CALL, CAP, 0]);
    }
  });
}

test("every enclosing onRelease is called once, and a failing one is only logged", async (t) => {
  const { rq, name, url, warnings } = await openShop(t, node.url);
  const ledger = t.mock.fn();
  const send = rq.fetch(name, { lane, onRelease: () => assert.fail("sync") });
  const request = () => rq.options({ onRelease: ledger }, () => outcome(send(url + CHAT, post())));
  const inner = () => rq.options({ onRelease: () => Promise.reject(new Error("async")) }, request);
  assert.equal(await rq.options({ onRelease: ledger }, inner), "200");
  await until(() => warnings.length === 2);
  assert.match(warnings.sort().join(), /onRelease failed .*async.*onRelease failed .*sync/);
  assert.equal(ledger.mock.callCount(), 1);
});

test("during an outage, onRelease has the usage but no cost", async (t) => {
  const { name, url } = await openShop(t, node.url);
  const { rq } = connect(t, NOWHERE, { retryTimeoutMs: 100, onUnavailable: "allow" });
  const infos: ReleaseInfo[] = [];
  await outcome(rq.fetch(name, { lane, onRelease: (info) => infos.push(info) })(url + CHAT, post()));
  const { lane: tenant, cost, usage, budgets } = await until(() => infos[0]);
  assert.deepEqual([tenant, cost, usage, budgets], [lane, undefined, { input: 10, output: 20 }, {}]);
});

test("a template's stats have all pages, from a minimum utilization", async (t) => {
  const { rq, name } = await openShop(t, node.url);
  const acquire = (tenant: string, input: number) =>
    rq.acquire(name, { lane: tenant, load: { input, output: 0 } }, () => {});
  for (let hundreds = 0; hundreds < 11; hundreds++)
    await Promise.all(Array.from({ length: 100 }, (_, n) => acquire(`full-${hundreds}-${n}`, CAP - 1)));
  await Promise.all([acquire("at", 0.8 * CAP), acquire("below", 0.8 * CAP - 1)]);
  await rq.resources.pause(`${name}:below`, { forMs: "1m" });

  const { fullest, paused, scanned } = await rq.templates.stats(name, { minUtilization: 0.8 });
  assert.deepEqual([scanned, fullest.length, fullest.at(-1)?.name], [1102, 1101, `${name}:at`]);
  assert.deepEqual([paused.length, paused[0]?.name], [1, `${name}:below`]);
  assert.equal((await rq.templates.stats(name)).fullest.length, 1102);
  await assert.rejects(rq.templates.stats(name, { minUtilization: 80 }), ConfigurationError);
  await assert.rejects(rq.templates.stats("absent"), NotFound);
});
