/** A request that passes several layers, the proxy or an acquire is billed once. */

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import type { Fetch } from "../src/index.js";
import { BINARY, serve, setEnvironment, start, startNode, until, usedWhenIdle } from "./harness.js";
import { CHAT, ONE_CALL, openShop, outcome, post } from "./shop.js";

const node = await startNode();
const lane = "acme";
const load = { input: 100, output: 0 };

/** Adds the resource `inner`, which has the same prices and budget, and also the budget `NAME:all`. */
async function withInner(t: TestContext) {
  const shop = await openShop(t, node.url);
  const { rq, name, definition } = shop;
  const inner = `${name}/inner`;
  await rq.resources.put(inner, { ...definition, budgets: [`${name}:{lane}`, `${name}:all`] });
  const spendByResource = async () => {
    await usedWhenIdle(rq, inner);
    return Object.fromEntries((await shop.rows()).map((row) => [`${row.resource} ${row.lane}`, row.spend]));
  };
  return { ...shop, inner, spendByResource };
}

function startProxy(upstream: string, resource: string): Promise<string> {
  const flags = [
    "--listen",
    "127.0.0.1:0",
    "--upstream",
    upstream,
    "--resource",
    resource,
    "--url",
    node.url,
  ];
  const { output } = start(BINARY, ["proxy", ...flags]);
  const urls = () => output().match(/http:\/\/127\.0\.0\.1:\d+(?=\D)/g);
  return until(() => urls()?.find((each) => ![upstream, node.url].includes(each)));
}

test("only the outermost priced lease is billed, and an inner one has its tenant", async (t) => {
  const { rq, name, inner, url, spent, spendByResource } = await withInner(t);
  using _ = rq.install({ [url]: inner });
  const send = () => outcome(rq.fetch(name, { lane })(url + CHAT, post()));
  assert.equal(await send(), "200");
  assert.deepEqual(await spendByResource(), { [`${name} acme`]: ONE_CALL, [`${inner} acme`]: 0 });
  assert.deepEqual([await spent(), await spent("all")], [ONE_CALL, ONE_CALL]);

  await rq.resources.patch(name, { budgets: [], prices: { input: null, cache_read: null, output: null } });
  assert.equal(await send(), "200");
  assert.deepEqual(await spendByResource(), { [`${name} acme`]: ONE_CALL, [`${inner} acme`]: ONE_CALL });
});

test("the proxy learns the tenant, and the request is billed once", async (t) => {
  const { rq, name, inner, url, provider, spent, spendByResource } = await withInner(t);
  const proxy = await startProxy(url, inner);
  for (const _ of [1, 2]) assert.equal(await outcome(rq.fetch(name, { lane })(proxy + CHAT, post())), "200");
  assert.deepEqual(await spendByResource(), { [`${name} acme`]: 2 * ONE_CALL, [`${inner} acme`]: 0 });
  assert.deepEqual([await spent(), await spent("all")], [2 * ONE_CALL, 2 * ONE_CALL]);
  assert.equal(provider.requests.length, 2);
  assert.doesNotMatch(provider.requests.flatMap(({ headers }) => Object.keys(headers)).join(), /ratequeue/);
});

test("a client and a proxy with the same resource take one lease", async (t) => {
  const { rq, name, url } = await openShop(t, node.url, { prices: {}, budgets: [] });
  await rq.resources.patch(name, { limits: { single: { kind: "concurrency", quota: 1 } } });
  const proxy = await startProxy(url, name);
  setEnvironment(t, { OPENAI_BASE_URL: `${proxy}/v1` });
  using _ = rq.install({ "https://api.openai.com": name });
  const send = () => outcome(fetch(proxy + CHAT, { ...post(), signal: AbortSignal.timeout(20_000) }));
  assert.deepEqual(await Promise.all([send(), send(), send()]), ["200", "200", "200"]);
  await usedWhenIdle(rq, name);
  let leases = 0;
  for await (const row of rq.dailyUsage({ prefix: name })) leases += row.leases;
  assert.equal(leases, 3);
});

test("the first request names its tenant to a proxy that does not need it", async (t) => {
  const { rq, name, inner, url, provider, definition, spendByResource } = await withInner(t);
  const last = `${name}/last`;
  await rq.resources.put(last, { ...definition, budgets: [`${name}:{lane=default}`] });
  const proxy = await startProxy(url, last);
  using _ = rq.install({ [proxy]: inner });
  assert.equal(await outcome(rq.fetch(name)(proxy + CHAT, post({}, { "RateQueue-Lane": lane }))), "200");
  await usedWhenIdle(rq, last);
  const spends = { [`${name} acme`]: ONE_CALL, [`${inner} acme`]: 0, [`${last} acme`]: 0 };
  assert.deepEqual(await spendByResource(), spends);
  assert.equal(provider.requests[0]?.headers["tenant-withheld"], undefined);
});

test("only a request that has a tenant, can be resent and uses plain HTTP is marked", async (t) => {
  const { rq, name, url } = await openShop(t, node.url, { prices: {}, budgets: [] });
  const fetch: Fetch = async (_, init) => Response.json(new Headers(init?.headers).has("tenant-withheld"));
  const isMarked = async (to: string, options: object, body: BodyInit = "") =>
    (await rq.fetch(name, { ...options, fetch })(to, { method: "POST", body })).json();
  assert.equal(await isMarked(url, { lane }), true);
  assert.equal(await isMarked(url, {}), false);
  assert.equal(await isMarked(url, { lane }, new Blob(["upload"]).stream()), false);
  assert.equal(await isMarked(url.replace("http", "https"), { lane }), false);
});

for (const through of ["layer", "proxy"])
  test(`a cost without prices leaves the bill to a priced ${through}`, async (t) => {
    const { rq, name, inner, url, spendByResource } = await withInner(t);
    await rq.resources.patch(name, { budgets: [], prices: { input: null, cache_read: null, output: null } });
    const to = through === "proxy" ? await startProxy(url, inner) : url;
    using _ = rq.install({ [url]: inner });
    for (const amount of [undefined, 1])
      assert.equal(await outcome(rq.fetch(name, { lane, cost: () => amount })(to + CHAT, post())), "200");
    assert.deepEqual(await spendByResource(), { [`${name} acme`]: 0, [`${inner} acme`]: 2 * ONE_CALL });
  });

test("of two costs without prices, the outer one is billed", async (t) => {
  const { rq, name, inner, url, spendByResource } = await withInner(t);
  for (const each of [name, inner])
    await rq.resources.patch(each, { budgets: [], prices: { input: null, cache_read: null, output: null } });
  using _ = rq.install({ [url]: inner }, { cost: () => 2 });
  assert.equal(await outcome(rq.fetch(name, { lane, cost: () => 1 })(url + CHAT, post())), "200");
  assert.deepEqual(await spendByResource(), { [`${name} acme`]: 1e6, [`${inner} acme`]: 0 });
});

test("a redirect behind the proxy is followed as usual, but without the tenant's headers", async (t) => {
  const { rq, name, inner, url, provider } = await withInner(t);
  for (const each of [name, inner]) await rq.resources.patch(each, { prices: { load: 0 } });
  const proxy = await startProxy(url, inner);
  const elsewhere = await serve(t, async (request, response) => {
    const names = Object.keys(request.headers).filter((each) =>
      /^(ratequeue|auth|content-type|x-)/.test(each),
    );
    response.end(JSON.stringify([request.method, names.sort(), await text(request)]));
  });
  const init = { method: "POST", headers: { authorization: "Bearer test", "x-own": "1" }, body: "upload" };
  const seen = async (status: number, send: () => Promise<Response>) => {
    const locations = [`${url}/again`, `${elsewhere}/end`];
    provider.respond = (response) => response.writeHead(status, { location: locations.shift() }).end();
    const response = await send();
    return [response.redirected, response.url, await response.json()];
  };
  const limited = rq.fetch(name, { lane, metadata: { user: "ann" } });
  await outcome(limited(proxy));
  for (const status of [302, 303, 307]) {
    const direct = await seen(status, () => fetch(url, init));
    assert.deepEqual(await seen(status, () => limited(proxy, init)), direct);
    assert.deepEqual(await seen(status, () => limited(new Request(proxy, init))), direct);
  }

  provider.respond = (response) => response.writeHead(302, { location: `${url}/loop` }).end();
  assert.equal(await outcome(limited(proxy, { redirect: "manual" })), "302");
  await assert.rejects(limited(proxy), /too many redirects/);
});

test("a request inside an acquire of its own priced resource fails", async (t) => {
  const { rq, name, url, provider } = await openShop(t, node.url);
  const limited = rq.fetch(name, { lane });
  const send = () => outcome(limited(url + CHAT, post()));
  const TWICE = /^400 .*billed twice/;
  assert.match(await rq.acquire(name, { load, lane }, send), TWICE);
  for (const acquire of [() => rq.acquire(name, { load, lane }), () => rq.tryAcquire(name, { load, lane })]) {
    await using _ = await acquire();
    assert.match(await send(), TWICE);
  }
  assert.equal(provider.requests.length, 0);
  assert.equal(await send(), "200");
});

test("a request beside such an acquire, after it, or inside another one is served", async (t) => {
  const { rq, name, inner, url } = await withInner(t);
  const limited = rq.fetch(name, { lane });
  const send = () => outcome(limited(url + CHAT, post()));
  let [isHeld, isOver] = [false, false];
  const holding = (async () => {
    await using lease = await rq.acquire(name, { load, lane });
    isHeld = true;
    await until(() => isOver);
    await lease.release();
    return send();
  })();
  await until(() => isHeld);
  assert.equal(await send(), "200");
  isOver = true;
  assert.equal(await holding, "200");
  assert.equal(await rq.acquire(inner, { load, lane }, send), "200");

  await rq.resources.patch(name, { budgets: [], prices: { input: null, cache_read: null, output: null } });
  assert.equal(await rq.acquire(name, { load, lane }, send), "200");
});
