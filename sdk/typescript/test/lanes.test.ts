/** The right tenant pays for a request, or the request fails with the cause. */

import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { ConfigurationError, type Lease, RateQueue } from "../src/index.js";
import { connect, scratch, startNode } from "./harness.js";
import { CHAT, ONE_CALL, openShop, outcome, post } from "./shop.js";

const node = await startNode();
const load = { input: 100, output: 0 };

test("a request without its lane fails before it is sent, unless it names the lane default", async (t) => {
  const { rq, name, url, provider, spent } = await openShop(t, node.url);
  const send = () => outcome(rq.fetch(name, { onUnavailable: "allow" })(url + CHAT, post()));
  assert.match(await send(), /^400 .*lane/);
  for (const acquired of [() => rq.acquire(name, { load }), () => rq.tryAcquire(name, { load })]) {
    await assert.rejects(acquired, { name: "ConfigurationError", field: "lane" });
  }
  assert.equal(provider.requests.length, 0);

  assert.equal(await rq.options({ lane: "default" }, send), "200");
  await rq.acquire(name, { load, lane: "default" }, () => {});
  assert.equal(await spent("default"), ONE_CALL + 100);
});

test("a fallback in a resource's name does not become the lane", async (t) => {
  const { rq, name, url, definition } = await openShop(t, node.url);
  await rq.resources.put(`${name}/shared`, definition);
  assert.match(await outcome(rq.fetch(`${name}/{lane=shared}`)(url + CHAT, post())), /^400 .*lane/);
  await rq.resources.patch(`${name}/shared`, { budgets: [] });
  assert.equal(await outcome(rq.fetch(`${name}/{lane=shared}`)(url + CHAT, post())), "200");
  assert.match(await outcome(rq.fetch(`${name}/{lane}`)(url + CHAT, post())), /^400 .*\{lane=default\}/);
  // It takes no lease, because it has no model.
  assert.equal(await outcome(rq.fetch(`${name}/{lane}/{model}`)(`${url}/v1/models`)), "200");
});

test("an acquire obeys the enclosing lane, priority and metadata, and its own options win", async (t) => {
  const { rq, name } = await openShop(t, node.url);
  const terms = async (acquired: Promise<Lease | null>) => {
    await using _ = await acquired;
    const { lane, priority, metadata } = (await rq.resources.leases(name, "held").next()).value;
    return { lane, priority, metadata };
  };
  const outer = { lane: "acme", priority: 2, metadata: { user: "ann", job: "1" } };
  await rq.options(outer, async () => {
    assert.deepEqual(await terms(rq.acquire(name, { load })), outer);
    assert.deepEqual(await terms(rq.tryAcquire(name, { load, lane: undefined })), outer);
    assert.equal(await rq.acquire(name, { load }, (lease) => lease.lane), "acme");
    const own = { lane: "hooli", priority: 0, metadata: { user: "bob" } };
    const expected = { ...own, metadata: { user: "bob", job: "1" } };
    assert.deepEqual(await terms(rq.acquire(name, { load, ...own })), expected);
  });
});

test("options apply to every client of the process, also of another copy of the package", async (t) => {
  const { rq, name, url, spent } = await openShop(t, node.url);
  const directory = join(scratch, "copy");
  cpSync(new URL("../src", import.meta.url), join(directory, "src"), { recursive: true });
  cpSync(new URL("../../package.json", import.meta.url), join(directory, "package.json"), {
    dereference: true,
  });
  const copy: { RateQueue: typeof RateQueue } = await import(
    pathToFileURL(join(directory, "src/index.js")).href
  );
  assert.notEqual(copy.RateQueue, RateQueue);
  for (const Client of [RateQueue, copy.RateQueue]) {
    await using other = new Client({ url: node.url });
    using _ = other.install({ [url]: name });
    assert.equal(await rq.options({ lane: "acme" }, () => outcome(fetch(url + CHAT, post()))), "200");
  }
  assert.equal(await spent(), 2 * ONE_CALL);
});

test("a header and the options must agree, and the provider sees no header", async (t) => {
  const { rq, name, url, provider, spent } = await openShop(t, node.url);
  const send = (headers: Record<string, string>, ignoreHeaders = false) =>
    rq.options({ lane: "a|1", metadata: { user: "ann" } }, () =>
      outcome(rq.fetch(name, { ignoreHeaders })(url + CHAT, post({}, headers))),
    );
  assert.match(await send({ "RateQueue-Lane": "hooli" }), /^400 .*different lanes/);
  assert.match(await send({ "RateQueue-Metadata": "user=bob" }), /^400 .*different values for user/);
  assert.equal(provider.requests.length, 0);

  const agreeing = { "RateQueue-Lane": "a%7c1", "RateQueue-Metadata": "user=ann,job=1" };
  assert.equal(
    await send({ ...agreeing, "RateQueue-Paid": `["${name}:a%7C1"]`, "RateQueue-New": "1" }),
    "200",
  );
  assert.equal(await send({ "RateQueue-Lane": "hooli" }, true), "200");
  assert.deepEqual([await spent("a%7C1"), await spent("hooli")], [2 * ONE_CALL, 0]);
  const names = provider.requests.flatMap(({ headers }) => Object.keys(headers));
  assert.doesNotMatch(names.join(), /ratequeue/);
});

test("a header must also agree with rq.fetch and install", async (t) => {
  const { rq, name, url, provider } = await openShop(t, node.url);
  const tenant = { lane: "acme", metadata: { user: "ann" } };
  using _ = rq.install({ [url]: name }, tenant);
  for (const limited of [fetch, rq.fetch(name, tenant)]) {
    const send = (headers: Record<string, string>) => outcome(limited(url + CHAT, post({}, headers)));
    assert.match(await send({ "RateQueue-Lane": "hooli" }), /^400 .*different lanes/);
    assert.match(await send({ "RateQueue-Metadata": "user=bob" }), /^400 .*different values for user/);
    assert.equal(await send({ "RateQueue-Lane": "acme" }), "200");
  }
  assert.equal(provider.requests.length, 2);
});

test("a budget with two placeholders needs both, and a shadow budget neither", async (t) => {
  const { rq, name } = await openShop(t, node.url);
  const member = `${name}:{lane}:{metadata.user}`;
  await rq.resources.patch(name, { budgets: [member] });
  const budgetsOf = (lease: Lease) => Object.keys(lease.budgets);
  await rq.options({ lane: "acme" }, async () => {
    await assert.rejects(rq.acquire(name, { load }), { field: "metadata.user" });
    const budgets = await rq.acquire(name, { load, metadata: { user: "ann" } }, budgetsOf);
    assert.deepEqual(budgets, [`${name}:acme:ann`]);
  });
  await rq.resources.patch(name, { budgets: [], shadow_budgets: [member] });
  assert.deepEqual(await rq.acquire(name, { load }, budgetsOf), []);
});

test("an invalid fallback or callback fails at once", (t) => {
  const { rq } = connect(t, node.url);
  for (const create of [
    () => rq.fetch("a/{lane=}"),
    () => rq.fetch("a", { cost: 0.25 as never }),
    () => rq.fetch("a", { onRelease: "log" as never }),
    () => rq.options({ cost: () => 1 } as never, () => {}),
  ]) {
    assert.throws(create, ConfigurationError);
  }
});
