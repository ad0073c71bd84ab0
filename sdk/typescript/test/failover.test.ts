/** Pools with a broken deployment, credentials that belong to one origin, and models that differ. */

import "./clock.js";
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import OpenAI, { type ClientOptions } from "openai-current";
import { Health } from "../src/health.js";
import type { Deployment, FetchOptions, Limit } from "../src/index.js";
import { connect, ONE_SLOT, startNode, startProvider, until, usedWhenIdle } from "./harness.js";

const [{ url }, account] = await Promise.all([startNode(), startProvider()]);
const chat = {
  model: "m",
  max_tokens: 500,
  messages: [{ role: "user" as const, content: "abcd".repeat(10) }],
};
const FAULTS = { hung: { end: "hang" }, 500: { status: 500 }, 401: { status: 401 } };
const calls: Limit = { kind: "rate", quota: 1000, window_ms: 3_600_000, cost: "one" };
const throttled = (code: string) => ({
  status: 429,
  headers: { "retry-after": "50" },
  body: { error: { code } },
});

/** Creates one deployment for each script. */
async function deployments(t: TestContext, prefix: string, ...scripts: object[][]) {
  const { rq, warnings } = connect(t, url);
  const pool: Record<string, Deployment> = {};
  const accounts: Awaited<ReturnType<typeof account>>[] = [];
  for (const [n, script] of scripts.entries()) {
    const provider = await account(`${prefix}-${n}`, { script });
    await rq.resources.put(`${prefix}-${n}`, { limits: { calls, ...(n > 0 && ONE_SLOT.limits) } });
    pool[`${prefix}-${n}`] = { baseURL: `${provider.url}/v1` };
    accounts.push(provider);
  }
  const call = (options: FetchOptions = {}, sdk: ClientOptions = {}) => {
    const baseURL = Object.values(pool)[0]?.baseURL;
    return new OpenAI({
      apiKey: "first",
      baseURL,
      fetch: rq.fetch(pool, options),
      ...sdk,
    }).chat.completions.create(chat);
  };
  const counts = () => Promise.all(accounts.map((each) => each.counts()));
  const requests = async () => (await counts()).map((each) => each.requests);
  return { rq, warnings, pool, call, counts, requests };
}

/** Returns a function that moves the health clock forward. That clock stands still otherwise. */
function stopClock(t: TestContext) {
  let nowMs = 0;
  const { claimProbe, recordFailure } = Health.prototype;
  t.mock.method(Health.prototype, "claimProbe", function (this: Health) {
    return claimProbe.call(this, nowMs);
  });
  t.mock.method(Health.prototype, "recordFailure", function (this: Health, _: number, isProbe: boolean) {
    return recordFailure.call(this, nowMs, isProbe);
  });
  return (ms: number) => (nowMs += ms);
}

for (const [name, fault] of Object.entries(FAULTS)) {
  test(`no call fails with one of three deployments broken: ${name}`, async (t) => {
    const skip = stopClock(t);
    const { call, requests, warnings } = await deployments(t, `one-${name}`, Array(50).fill(fault), [], []);
    // Concurrent calls keep the healthy deployments busy.
    const brokenAfter = async (count: number) => {
      await Promise.all(Array.from({ length: count }, () => call({}, { timeout: 3000 })));
      return (await requests())[0];
    };
    await brokenAfter(1);
    assert.deepEqual([await brokenAfter(1), await brokenAfter(6)], [2, 2]);
    skip(5000);
    assert.equal(await brokenAfter(6), 3, "one probe");
    skip(9000);
    assert.equal(await brokenAfter(6), 3, "the interval has doubled");
    await account(`one-${name}-0`);
    skip(1000);
    assert.deepEqual([await brokenAfter(1), await brokenAfter(1), await brokenAfter(1)], [1, 2, 3]);
    assert.equal(warnings.filter((each) => each.includes(`one-${name}-0 keeps failing`)).length, 1);
  });
}

test("a backlog skips a deployment that went down while it waited", async (t) => {
  stopClock(t);
  const { rq, call, requests } = await deployments(t, "backlog", Array(20).fill(FAULTS[500]), []);
  await rq.resources.patch("backlog-0", ONE_SLOT);
  for (const name of ["backlog-0", "backlog-1"]) await rq.resources.pause(name);
  const waiting = (count: number) =>
    until(async () => (await rq.resources.stats("backlog-0")).queue_depth === count);
  const calls = Array.from({ length: 10 }, () => call());
  await waiting(10);
  await rq.resources.resume("backlog-0");
  await waiting(0);
  await rq.resources.resume("backlog-1");
  await Promise.all(calls);
  // A slot is freed just before its failure is recorded, so a third request may get through.
  assert.match(`${await requests()}`, /^[23],10$/);
  await usedWhenIdle(rq, "backlog-0");
});

test("probes back off to a minute, and run one at a time", () => {
  const health = new Health();
  assert.deepEqual(
    [1, 2, 3].map(() => health.recordFailure(0, false)),
    [false, true, false],
  );
  let nowMs = 0;
  for (const seconds of [5, 10, 20, 40, 60, 60]) {
    nowMs += seconds * 1000;
    assert.deepEqual(
      [-1, 0, 599_000].map((ms) => health.claimProbe(nowMs + ms)),
      [false, true, false],
    );
    health.recordFailure(nowMs, true);
  }
  assert.ok(health.claimProbe(nowMs + 60_000));
  health.cancelProbe();
  assert.ok(health.claimProbe(nowMs + 60_000));
});

test("the retry of an SDK is never the probe", async (t) => {
  const skip = stopClock(t);
  const { call, requests } = await deployments(t, "retry", [FAULTS[500], FAULTS[500]], []);
  for (const _ of [1, 2]) await call();
  skip(5000);
  await call({}, { defaultHeaders: { "x-stainless-retry-count": "2" } });
  assert.deepEqual(await requests(), [2, 3]);
});

test("only an error of the deployment moves a request on", async (t) => {
  for (const status of [400, 401, 402, 403, 404, 413, 422]) {
    const { call, requests } = await deployments(t, `status-${status}`, [{ status }], [{ status: 400 }]);
    await assert.rejects(call());
    assert.deepEqual(await requests(), [1, status > 400 && status < 405 ? 1 : 0], `${status}`);
  }
});

test("a revoked key does not hide a retryable error", async (t) => {
  const { call, requests } = await deployments(t, "hidden", [FAULTS[500]], [FAULTS[401]]);
  await call();
  assert.deepEqual(await requests(), [2, 1]);
});

test("a deployment that is down is the last resort", async (t) => {
  stopClock(t);
  const { call, requests } = await deployments(t, "resort", [FAULTS[500], FAULTS[500]], []);
  for (const _ of [1, 2]) await call();
  await account("resort-1", { script: [throttled("rate_limit_exceeded")] });
  await assert.rejects(call({}, { maxRetries: 0 }), { status: 429 });
  assert.deepEqual(await requests(), [2, 1], "a 429 is waited out");
  await call({ timeoutMs: 200 });
  assert.deepEqual(await requests(), [3, 1]);
});

test("a 429 counts as a failure only if it does not pause", async (t) => {
  stopClock(t);
  for (const [code, tried] of Object.entries({ rate_limit_exceeded: 4, insufficient_quota: 2 })) {
    const { rq, call, requests } = await deployments(t, code, Array(4).fill(throttled(code)), []);
    for (const _ of [1, 2, 3, 4]) {
      await call();
      await usedWhenIdle(rq, `${code}-0`);
      await rq.resources.resume(`${code}-0`);
    }
    assert.equal((await requests())[0], tried);
  }
});

for (const isolate of [undefined, true, false]) {
  for (const host of ["localhost", "127.0.0.1"]) {
    test(`credentials stay with their origin: isolate ${isolate}, ${host}`, async (t) => {
      const name = `keys-${isolate}-${host}`;
      const { pool, call, counts, warnings } = await deployments(t, name, [FAULTS[500]], []);
      const baseURL = `${pool[`${name}-1`]?.baseURL.replace("127.0.0.1", host)}`;
      pool[`${name}-1`] = { baseURL, headers: { "api-key": "second" } };
      const defaultHeaders = { "Helicone-Auth": "only-1", "X-Tenant": "only-2", traceparent: "00-1" };
      await call({ isolate }, { defaultHeaders, defaultQuery: { "subscription-key": "only-3" } });

      const lasts = (await counts()).map(({ last }) => last);
      const isForeign = host === "localhost";
      const secrets = lasts.map((last) => JSON.stringify(last).split("only-").length - 1);
      assert.deepEqual(secrets, [3, isolate !== false && isForeign ? 0 : 3]);
      const { traceparent, "api-key": key, "content-type": type } = lasts[1]?.headers ?? {};
      assert.deepEqual([traceparent, key, type], ["00-1", "second", "application/json"]);
      assert.doesNotMatch(warnings.join(), /only-|isolate/);
    });
  }
}

for (const model of ["m", "chat"]) {
  test(`a member has its own model unless the request's has a resource: ${model}`, async (t) => {
    const { rq } = connect(t, url);
    const [east, west] = [`east-${model}`, `west-${model}`];
    const [azure, plain] = await Promise.all([
      account(east, { script: [FAULTS[500], FAULTS[500]] }),
      account(west),
    ]);
    for (const name of [`${east}/chat`, `${west}/m`, `${west}/${model}`])
      await rq.resources.put(name, { limits: { calls } });
    const baseURL = `${azure.url}/openai/deployments/chat`;
    const fetch = rq.fetch({
      [`${east}/{model}`]: { baseURL },
      [`${west}/{model}`]: { baseURL: `${plain.url}/v1` },
    });
    for (const _ of [1, 2])
      await new OpenAI({ apiKey: "first", baseURL, fetch }).chat.completions.create(chat);
    assert.deepEqual(await usedWhenIdle(rq, `${west}/${model}`), { calls: 2 });
  });
}
