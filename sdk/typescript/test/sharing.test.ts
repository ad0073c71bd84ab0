/** Lanes, templates, calendar windows and pools, against a real node and the mock provider. */

import "./clock.js";
import assert from "node:assert/strict";
import { describe, test } from "node:test";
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
const MONTHLY: api.Resource = {
  limits: { calls: { kind: "rate", quota: 2, period: "month", time_zone: "Asia/Tokyo", cost: "one" } },
};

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
  test("the first free member grants, and a cancelled waiter leaves every queue", async (t) => {
    const { rq } = connect(t, url);
    const both = ["free-0", "free-1"];
    for (const name of both) await rq.resources.put(name, ONE_SLOT);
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

  test("the fallback covers pools, lanes and calendar limits", async (t) => {
    const { rq } = connect(t, NOWHERE, { retryTimeoutMs: 100, onUnavailable: { local: 0.5, ...MONTHLY } });
    for (const expected of "ab") {
      await using lease = await rq.acquire(["a", "b"], { lane: "tenant" });
      assert.deepEqual([lease.resource, lease.lane, lease.degraded], [expected, "tenant", true]);
    }
    assert.equal(await rq.tryAcquire(["a", "b"]), null);
  });
});
