/** Lanes, templates, calendar windows and pools, against a real node and the mock provider. */

import "./clock.js";
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import OpenAI from "openai-current";
import * as api from "../src/index.js";
import {
  connect,
  NOWHERE,
  ONE_SLOT,
  startNode,
  startProvider,
  TOKENS,
  until,
  usedWhenIdle,
} from "./harness.js";

const [{ url }, account] = await Promise.all([startNode(), startProvider()]);
const chat = {
  model: "m",
  max_tokens: 500,
  messages: [{ role: "user" as const, content: "abcd".repeat(10) }],
};
const MONTHLY: api.Resource = {
  limits: { calls: { kind: "rate", quota: 2, period: "month", time_zone: "Asia/Tokyo", cost: "one" } },
};
const BROKEN = { status: 500 };

async function names(views: AsyncIterable<{ name: string }>): Promise<string[]> {
  const all = [];
  for await (const { name } of views) all.push(name);
  return all;
}

describe("lanes", () => {
  test("a new lane overtakes a backlog", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("fair", ONE_SLOT);
    const first = await rq.acquire("fair");
    const order: string[] = [];
    const jobs: Promise<unknown>[] = [];
    for (const lane of [...Array(8).fill("busy"), "quiet"]) {
      jobs.push(rq.acquire("fair", { lane }, (lease) => order.push(lease.lane)));
      await until(async () => (await rq.resources.stats("fair")).queue_depth === jobs.length);
    }
    assert.equal((await rq.resources.stats("fair")).lanes?.busy?.queue_depth, 8);
    await first.release();
    await Promise.all(jobs);
    assert.equal(first.lane, "default");
    assert.ok(order.indexOf("quiet") < 2, order.join());
  });

  test("the usage of a lane is read and set", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("plans", { ...MONTHLY, lanes: { "pro:*": { max: { calls: 1 } } } });
    const lane = "pro:a+b";
    await rq.acquire("plans", { lane }, async () => {
      const listed = async (lane: string) =>
        (await rq.resources.leases("plans", "held", { lane }).next()).value;
      assert.deepEqual([(await listed(lane))?.lane, await listed("other")], [lane, undefined]);
    });
    assert.equal((await rq.resources.usage("plans", { lane })).lane?.max.calls?.remaining, 0);
    await assert.rejects(rq.acquire("plans", { lane, timeoutMs: 50 }), /lane has reached its max/);

    const reset = await rq.resources.setUsage("plans", { calls: 0 }, { lane });
    assert.equal(reset.lane?.max.calls?.remaining, 1);
    assert.equal((await rq.resources.setUsage("plans", { calls: 2 })).limits.calls?.quota_used, 2);
    await assert.rejects(rq.resources.setUsage("plans", { calls: -1 }), api.ConfigurationError);
  });

  test("with ignoreHeaders, a header cannot escape a lane's ceiling", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("pinned", { ...TOKENS, lanes: { own: { max: { rpm: 1 } } } });
    const provider = await account("pinned");
    const fetch = rq.fetch("pinned", { lane: "own", load: {}, timeoutMs: 0, ignoreHeaders: true });
    const send = async () => (await fetch(provider.url, { headers: { "RateQueue-Lane": "other" } })).status;
    assert.deepEqual([await send(), await send()], [200, 429]);
    assert.equal((await provider.counts()).last.headers["ratequeue-lane"], undefined);
  });

  test("fetch takes the lane from its options or a header", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("ceiling", { ...TOKENS, lanes: { "*": { max: { rpm: 1 } } } });
    const provider = await account("ceiling");
    const send = async (lane: string | undefined, headers = {}) =>
      (await rq.fetch("ceiling", { lane, load: {}, timeoutMs: 0 })(provider.url, { headers })).status;
    const statuses = [await send("option"), await send("option", { "RateQueue-Lane": "" })];
    for (const lane of ["a b", "header"]) statuses.push(await send(undefined, { "RateQueue-Lane": lane }));
    assert.deepEqual(statuses, [200, 429, 400, 200]);
    assert.equal((await provider.counts()).last.headers["ratequeue-lane"], undefined);
    await assert.rejects(rq.acquire("ceiling", { lane: "header", load: {}, timeoutMs: "0" }), {
      violated: ["lane:rpm"],
    });
  });
});

test("templates", async (t) => {
  // Its own node, because it lists all templates.
  const { rq } = connect(t, (await startNode()).url);
  const template = { ...ONE_SLOT, match: "user+1:*" };
  assert.equal((await rq.templates.put("users/a", template, { createOnly: true })).match, "user+1:*");
  await assert.rejects(rq.templates.put("other", template), api.Conflict);
  await rq.resources.put("user+1:override", ONE_SLOT);

  await using _ann = await rq.acquire("user+1:ann");
  assert.equal(await rq.tryAcquire("user+1:ann"), null);
  await rq.templates.patch("users/a", { limits: { slots: { quota: 2 } } }, { ifVersion: 1 });
  await rq.acquire("user+1:ann", { timeoutMs: 0 }, () => {});

  assert.deepEqual(await names(rq.resources.list({ template: "users/a" })), ["user+1:ann"]);
  assert.deepEqual(await names(rq.resources.list({ prefix: "user+1:" })), ["user+1:ann", "user+1:override"]);
  assert.deepEqual(await names(rq.templates.list()), ["users/a"]);
  assert.equal((await rq.templates.get("users/a")).instances, 1);
  await assert.rejects(rq.templates.delete("users/a"), { name: "Conflict", code: "template-in-use" });
  await rq.templates.delete("users/a", { force: true });
  await assert.rejects(rq.templates.get("users/a"), api.NotFound);
});

test("a daily 429 from Gemini empties the calendar limit", async (t) => {
  const { rq } = connect(t, url);
  await rq.resources.put("gemini", api.presets.gemini({ rpm: 600, rpd: 1000 }));
  const error = { details: [{ violations: [{ quotaId: "GenerateRequestsPerDayPerProject" }] }] };
  const provider = await account("gemini", { script: [{ status: 429, body: { error } }] });
  await rq.fetch("gemini")(`${provider.url}/models/m:generateContent`, { method: "POST", body: "{}" });
  await usedWhenIdle(rq, "gemini");
  const stats = await rq.resources.stats("gemini");
  assert.equal(stats.limits.rpd?.remaining, 0);
  assert.ok(Number(stats.resets_in_ms?.rpd) <= 25 * 3_600_000);
});

describe("pools", () => {
  async function deployments(t: TestContext, prefix: string, ...settings: object[]) {
    const { rq } = connect(t, url);
    const pool: Record<string, api.Deployment> = {};
    const accounts = [];
    for (const [n, each] of settings.entries()) {
      const provider = await account(`${prefix}-${n}`, each);
      await rq.resources.put(`${prefix}-${n}`, { limits: { ...TOKENS.limits, ...ONE_SLOT.limits } });
      pool[`${prefix}-${n}`] = { baseURL: `${provider.url}/v1` };
      accounts.push(provider);
    }
    const counts = accounts.map((each) => each.counts);
    const sdk = (options: api.FetchOptions = {}, maxRetries = 0) =>
      new OpenAI({
        apiKey: "first",
        baseURL: Object.values(pool)[0]?.baseURL,
        maxRetries,
        fetch: rq.fetch(pool, options),
      });
    const requests = () => Promise.all(counts.map(async (count) => (await count()).requests));
    return { rq, pool, counts, sdk, requests };
  }

  test("the first free member grants, and a cancelled waiter leaves every queue", async (t) => {
    const { rq, pool } = await deployments(t, "free", {}, {});
    const both = Object.keys(pool);
    const depths = async () =>
      (await Promise.all(both.map((name) => rq.resources.stats(name)))).map((s) => s.queue_depth).join();
    await using first = await rq.acquire(both, { load: {} });
    await using second = await rq.acquire(both, { load: {} });
    assert.deepEqual([first.resource, second.resource], both);
    assert.equal(await rq.tryAcquire(both, { load: {} }), null);

    const cancel = new AbortController();
    const cancelled = rq.acquire(both, { load: {}, signal: cancel.signal });
    const waiter = rq.acquire(both, { load: {} }, (lease) => lease.resource);
    await until(async () => (await depths()) === "2,2");
    cancel.abort();
    await assert.rejects(cancelled, { name: "AbortError" });
    await until(async () => (await depths()) === "1,1");
    await second.release();
    assert.equal(await waiter, "free-1");
    for (const invalid of [[], ["a", "a"], ["a", "b c"]])
      await assert.rejects(rq.acquire(invalid), api.ConfigurationError);
  });

  test("no job fails when one of three deployments responds with 429", async (t) => {
    const { rq, sdk, requests } = await deployments(t, "three", { reject_after_s: 0 }, {}, {});
    const openai = sdk();
    await Promise.all(Array.from({ length: 12 }, () => openai.chat.completions.create(chat)));
    const [rejected = 0, second = 0, third = 0] = await requests();
    assert.ok(rejected > 0 && second > 0 && third > 0);
    assert.equal(second + third, 12);
    assert.equal((await usedWhenIdle(rq, "three-1")).output, 20 * second);
  });

  test("a 429 pauses the winner, and its credentials stay with it", async (t) => {
    const throttled = { status: 429, headers: { "retry-after": "50" } };
    const { rq, pool, counts, sdk, requests } = await deployments(t, "keys", { script: [throttled] }, {});
    pool["keys-1"] = {
      baseURL: `${pool["keys-1"]?.baseURL}/?api-version=1`,
      headers: { "api-key": "second" },
    };
    for (const _ of [1, 2]) await sdk().chat.completions.create(chat);
    assert.deepEqual(await requests(), [1, 2]);
    assert.equal((await rq.resources.stats("keys-0")).paused?.cause, "throttled");

    const [first, second] = await Promise.all(counts.map(async (count) => (await count()).last));
    assert.equal(first?.headers.authorization, "Bearer first");
    assert.deepEqual(
      [second?.target, second?.headers["api-key"], second?.headers.authorization, second?.body],
      ["/keys-1/v1/chat/completions?api-version=1", "second", undefined, first?.body],
    );
  });

  test("only a retryable failure of a generating request moves on", async (t) => {
    const script = [BROKEN, BROKEN, { status: 400 }, BROKEN];
    const { rq, pool, sdk, requests } = await deployments(t, "errors", { script }, { script: [BROKEN] });
    await assert.rejects(sdk().chat.completions.create(chat), { status: 500 });
    await assert.rejects(sdk().models.list(), { status: 500 });
    await assert.rejects(sdk().chat.completions.create(chat), { status: 400 });
    assert.deepEqual(await requests(), [3, 1]);

    // If the others are paused, the SDK's retry returns to the deployment that failed.
    await rq.resources.pause("errors-1");
    await sdk({ timeoutMs: "50ms" }, 1).chat.completions.create(chat);
    assert.deepEqual(await requests(), [5, 1]);
    assert.equal((await rq.fetch(pool)(`${NOWHERE}/v1/models`)).status, 400);
  });

  test("an unreachable deployment is skipped, also for a Request object", async (t) => {
    const { rq, pool, requests } = await deployments(t, "down", {}, {});
    pool["down-0"] = { baseURL: NOWHERE };
    const request = new Request(`${NOWHERE}/chat/completions`, {
      method: "POST",
      body: JSON.stringify(chat),
    });
    assert.match(await (await rq.fetch(pool)(request)).text(), /"completion_tokens": 20/);
    assert.deepEqual(await requests(), [0, 1]);
  });

  test("the fallback covers pools, lanes and calendar limits", async (t) => {
    const { rq } = connect(t, NOWHERE, { retryTimeoutMs: 100, onUnavailable: { local: 0.5, ...MONTHLY } });
    for (const expected of "ab") {
      await using lease = await rq.acquire(["a", "b"], { lane: "tenant" });
      assert.deepEqual([lease.resource, lease.lane, lease.degraded], [expected, "tenant", true]);
    }
    assert.equal(await rq.tryAcquire(["a", "b"]), null);
  });
});
