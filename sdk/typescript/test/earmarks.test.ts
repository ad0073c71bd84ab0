/** A cap holds in a burst, and requests wait only while running ones may use up its rest. */

import "./clock.js";
import assert from "node:assert/strict";
import type { ServerResponse } from "node:http";
import { type TestContext, test } from "node:test";
import { type FetchOptions, type ReleaseInfo, WaitTimeout } from "../src/index.js";
import { connect, gateway, startNode, until } from "./harness.js";
import { CAP, CHAT, json, ONE_CALL, openShop, outcome, post } from "./shop.js";

const node = await startNode();
const lane = "acme";

/** Starts a request that earmarks more than the whole cap, and runs until `finish`. */
async function earmarked(t: TestContext) {
  const shop = await openShop(t, node.url);
  const { rq, name, url, provider } = shop;
  const request = post({ max_tokens: 64_000 });
  const response = new Promise<ServerResponse>((resolve) => (provider.respond = resolve));
  const running = outcome(rq.fetch(name, { lane })(url + CHAT, request));
  await response;
  provider.respond = json;
  let acquires = 0;
  const front = await gateway(t, node.url, (path) => (acquires += Number(path.includes("acquire"))));
  const waiter = connect(t, front).rq;
  const send = (options: FetchOptions, init: RequestInit = {}) =>
    waiter.fetch(name, { lane, ...options })(url + CHAT, { ...request, ...init });
  const finish = async () => {
    json(await response);
    assert.equal(await running, "200");
  };
  return { ...shop, waiter, send, finish, hasRetried: () => until(() => acquires >= 3) };
}

for (const [output, served] of [
  [4000, 3],
  [20, 20],
] as const) {
  test(`of 20 requests at once that each generate ${output} of 4000 tokens, ${served} are served`, async (t) => {
    const { rq, name, url, provider, spent } = await openShop(t, node.url);
    const usage = { prompt_tokens: 10, completion_tokens: output };
    provider.respond = (response) => setTimeout(json, 50, response, { usage });
    const send = () => outcome(rq.fetch(name, { lane })(url + CHAT, post({ max_tokens: 4000 })));
    const outcomes = await Promise.all(Array.from({ length: 20 }, send));
    assert.equal(outcomes.filter((each) => each === "200").length, served);
    for (const each of outcomes) assert.match(each, /^200|^429 .*limit-exceeded/);
    const cost = 10 + 10 * output;
    assert.equal(await spent(), served * cost);
    assert.ok(served * cost < CAP + cost);
  });
}

test("a waiting request starts when the earmark ends, and reports its whole wait", async (t) => {
  const { send, finish, hasRetried, spent, provider } = await earmarked(t);
  const infos: ReleaseInfo[] = [];
  const waiting = outcome(send({ onUnavailable: "allow", onRelease: (info) => infos.push(info) }));
  await hasRetried();
  assert.equal(provider.requests.length, 1);
  await finish();
  assert.deepEqual([await waiting, await spent()], ["200", 2 * ONE_CALL]);
  assert.ok((await until(() => infos[0])).waitedMs >= 50);
});

test("an earmark stops neither another tenant nor a plain acquire, and is no usage", async (t) => {
  const { rq, name, send, finish } = await earmarked(t);
  assert.equal(await outcome(send({ lane: "hooli", timeoutMs: 0 })), "200");
  await rq.acquire(name, { lane, load: { input: 1, output: 0 }, timeoutMs: 0 }, () => {});
  assert.equal((await rq.resources.usage(`${name}:acme`)).limits.cap?.used, 2010 + 1);
  await finish();
});

test("the wait ends with the call's timeout, at once without one, and names the budget", async (t) => {
  const { name, send, finish } = await earmarked(t);
  const { status, headers } = await send({ timeoutMs: 0 });
  assert.deepEqual([status, headers.get("ratequeue-error")], [429, "limit-exceeded"]);

  const began = performance.now();
  // This SDK gets the error itself.
  await assert.rejects(send({ timeoutMs: 300 }, { headers: { "user-agent": "ai-sdk/openai" } }), (error) => {
    assert.ok(error instanceof WaitTimeout);
    assert.deepEqual([error.budget, error.violated], [`${name}:acme`, ["earmark:cap"]]);
    return true;
  });
  assert.ok(performance.now() - began >= 290);
  await finish();
});

for (const ending of ["abort", "close"]) {
  test(`${ending} ends the wait, and nothing is billed`, async (t) => {
    const { waiter, send, finish, hasRetried, spent, provider } = await earmarked(t);
    const abort = new AbortController();
    const waiting = outcome(send({}, { signal: abort.signal })).catch(String);
    await hasRetried();
    await (ending === "abort" ? abort.abort() : waiter.close());
    assert.match(await waiting, ending === "abort" ? /AbortError/ : /client is closed/);
    await finish();
    assert.deepEqual([await spent(), provider.requests.length], [ONE_CALL, 1]);
  });
}
