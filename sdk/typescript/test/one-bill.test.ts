/** One bill for a request, where that depends on `fetch` or on asynchronous contexts. */

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import type { Fetch } from "../src/index.js";
import { BINARY, serve, start, startNode, until } from "./harness.js";
import { CHAT, openShop, outcome, post } from "./shop.js";

const node = await startNode();
const lane = "acme";
const load = { input: 100, output: 0 };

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

test("a request to an HTTPS origin or with a web stream is not marked", async (t) => {
  const { rq, name, url } = await openShop(t, node.url, { prices: {}, budgets: [] });
  const fetch: Fetch = async (_, init) => Response.json(new Headers(init?.headers).has("tenant-withheld"));
  const isMarked = async (to: string, body: BodyInit = "") =>
    (await rq.fetch(name, { lane, fetch })(to, { method: "POST", body })).json();
  assert.equal(await isMarked(url), true);
  assert.equal(await isMarked(url.replace("http", "https")), false);
  assert.equal(await isMarked(url, new Blob(["upload"]).stream()), false);
});

test("a redirect behind the proxy is followed as usual, but without the tenant's headers", async (t) => {
  const { rq, name, url, provider, definition } = await openShop(t, node.url);
  const inner = `${name}/inner`;
  await rq.resources.put(inner, definition);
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

test("a request after an awaited acquire of its own priced resource fails until the release", async (t) => {
  const { rq, name, url, provider } = await openShop(t, node.url);
  const limited = rq.fetch(name, { lane });
  const send = () => outcome(limited(url + CHAT, post()));
  const TWICE = /^400 .*billed twice/;
  for (const acquire of [() => rq.acquire(name, { load, lane }), () => rq.tryAcquire(name, { load, lane })]) {
    await using _ = await acquire();
    assert.match(await send(), TWICE);
  }
  assert.equal(provider.requests.length, 0);
  assert.equal(await send(), "200");
});

test("a request beside such an acquire or after it is served", async (t) => {
  const { rq, name, url } = await openShop(t, node.url);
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
});
