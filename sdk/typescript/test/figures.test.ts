/** The callbacks `cost` and `onRelease`, with JavaScript's values. `sdk/conformance` has the shared cases. */

import "./clock.js";
import assert from "node:assert/strict";
import { test } from "node:test";
import { ConfigurationError, type Cost, NotFound } from "../src/index.js";
import { startNode, startProvider, until } from "./harness.js";
import { CAP, CHAT, ONE_CALL, openShop, outcome, post } from "./shop.js";

const [node, account] = await Promise.all([startNode(), startProvider()]);
const lane = "acme";

test("cost may return undefined, but neither NaN nor a promise", async (t) => {
  const fails = { measured: 0, estimated: ONE_CALL };
  const cases: [cost: () => unknown, expected: object][] = [
    [() => undefined, { measured: ONE_CALL, estimated: 0 }],
    [() => Number.NaN, fails],
    [() => Promise.reject(new Error("async")), fails],
  ];
  for (const [n, [cost, expected]] of cases.entries()) {
    const { rq, name, invoice, warnings } = await openShop(t, node.url);
    const { url } = await account(name);
    assert.equal(await outcome(rq.fetch(name, { lane, cost: cost as Cost })(url + CHAT, post())), "200");
    assert.deepEqual([await invoice(), warnings.length], [expected, Number(expected === fails)], `case ${n}`);
  }
});

test("every enclosing onRelease is called once, and a failing one is only logged", async (t) => {
  const { rq, name, warnings } = await openShop(t, node.url);
  const { url } = await account(name);
  const ledger = t.mock.fn();
  const send = rq.fetch(name, { lane, onRelease: () => assert.fail("sync") });
  const request = () => rq.options({ onRelease: ledger }, () => outcome(send(url + CHAT, post())));
  const inner = () => rq.options({ onRelease: () => Promise.reject(new Error("async")) }, request);
  assert.equal(await rq.options({ onRelease: ledger }, inner), "200");
  await until(() => warnings.length === 2);
  assert.match(warnings.sort().join(), /onRelease failed .*async.*onRelease failed .*sync/);
  assert.equal(ledger.mock.callCount(), 1);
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
