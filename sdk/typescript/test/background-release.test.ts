/** `backgroundRelease` with committed leases, through a gateway that delays releases. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { PENDING_MAX } from "../src/releases.js";
import { connect, gateway, startNode, startProvider, TOKENS, usedWhenIdle } from "./harness.js";

const [{ url }, provider] = await Promise.all([startNode(), startProvider()]);
const CHAT = {
  method: "POST",
  body: JSON.stringify({ model: "m", messages: [{ role: "user", content: "Hi" }], max_tokens: 50 }),
};
const load = { input: 50 };

/** Creates a resource, and a client whose releases take half a second. */
async function distant(t: TestContext, name: string, backgroundRelease?: boolean) {
  const near = connect(t, url).rq;
  const rpm = { kind: "rate", quota: 1000, window_ms: 60_000, cost: "one" } as const;
  const prices = { input: 1e6, output: 1e6, cache_read: 1e6 };
  await near.resources.put(name, { limits: { ...TOKENS.limits, rpm }, prices });
  const farUrl = await gateway(t, url, (path) => /release|extend/.test(path) && sleep(500));
  const held = async () => (await near.resources.stats(name)).held;
  return { near, farUrl, held, ...connect(t, farUrl, { backgroundRelease }) };
}

test("a scope ends before its release, and close settles the bill", async (t) => {
  const { rq, warnings } = await distant(t, "scope", true);
  const lease = await rq.acquire("scope", { load }, (lease) => {
    lease.report({ input: 7 });
    return lease;
  });
  assert.equal(lease.spend, 50);
  await rq.close();
  assert.deepEqual([lease.spend, warnings], [7, []]);
});

test("the caller waits by default, and in release()", async (t) => {
  const { rq, farUrl, held } = await distant(t, "waits");
  await rq.acquire("waits", { load }, () => {});
  assert.equal(await held(), 0);
  await connect(t, farUrl, { backgroundRelease: true }).rq.acquire("waits", { load }, (lease) =>
    lease.release(),
  );
  assert.equal(await held(), 0);
});

test("the caller waits while too many releases are pending", async (t) => {
  const { rq } = await distant(t, "many", true);
  const leases = await Promise.all(
    Array.from({ length: PENDING_MAX + 1 }, () => rq.acquire("many", { load })),
  );
  const spends = leases.map(async (lease) => {
    lease.report({ input: 7 });
    await lease[Symbol.asyncDispose]();
    return lease.spend;
  });
  assert.deepEqual(await Promise.all(spends), [...Array(PENDING_MAX).fill(50), 7]);
});

test("a response ends before its release", async (t) => {
  const { rq, near, held } = await distant(t, "fetched", true);
  const send = rq.fetch("fetched", { provider: "openai" });
  await (await send(`${(await provider("fetched")).url}/v1/chat/completions`, CHAT)).text();
  assert.equal(await held(), 1);
  assert.equal((await usedWhenIdle(near, "fetched")).output, 20);
});

test("a rejection pauses the resource before the retry", async (t) => {
  const { rq } = await distant(t, "rejected", true);
  const account = await provider("rejected", {
    script: [{ status: 429, headers: { "retry-after": "30" }, body: {} }],
  });
  const send = () =>
    rq.fetch("rejected", { provider: "openai", timeoutMs: 0 })(`${account.url}/v1/chat/completions`, CHAT);
  assert.equal((await send()).status, 429);
  assert.equal((await send()).headers.get("ratequeue-error"), "paused");
});

test("close outlasts an outage that the caller would have", async (t) => {
  await distant(t, "outage");
  let until = 0;
  const { rq } = connect(t, await gateway(t, url, () => performance.now() < until && Promise.reject()), {
    backgroundRelease: true,
  });
  const lease = await rq.acquire("outage", { load }, (lease) => {
    lease.report({ input: 7 });
    until = performance.now() + 2300;
    return lease;
  });
  await rq.close();
  assert.equal(lease.spend, 7);
});

test("a natural exit settles the bill", async (t) => {
  const { near, farUrl, held } = await distant(t, "exit");
  const script = `
    import { RateQueue } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
    const rq = new RateQueue();
    for (let n = 0; n < 20; n++) await rq.acquire("exit", { load: { input: 50, output: 1 } }, (lease) => lease.report({ input: 1 }));`;
  const env = { RATEQUEUE_URL: farUrl, RATEQUEUE_BACKGROUND_RELEASE: "1" };
  const { stderr } = await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", script], {
    env,
  });
  assert.deepEqual([stderr, await held(), (await usedWhenIdle(near, "exit")).input], ["", 0, 20]);
});

test("flush settles the bill of earlier work, and leaves held leases and the client alone", async (t) => {
  const { rq, warnings, held } = await distant(t, "flush", true);
  const kept = await rq.acquire("flush", { load });
  const lease = await rq.acquire("flush", { load }, (lease) => {
    lease.report({ input: 7 });
    return lease;
  });
  assert.equal(await rq.flush({ timeoutMs: 0 }), false);
  assert.match(warnings.join(), /flush: releases are still pending/);
  assert.deepEqual([await rq.flush({ timeoutMs: "1m" }), lease.spend, await held()], [true, 7, 1]);
  assert.equal(await rq.flush({ timeoutMs: 0 }), true);
  await kept.release();
});

test("flush waits for a response whose release waits for the resource's limits", async (t) => {
  const { near, held } = await distant(t, "unread");
  const slow = await gateway(t, url, (path) => path.endsWith("/unread") && sleep(500));
  const { rq } = connect(t, slow, { backgroundRelease: true });
  const body = JSON.stringify({ model: "m", input: "Hi" });
  const reply = async () => Response.json({ usage: { prompt_tokens: 7 } });
  await (await rq.fetch("unread", { fetch: reply })(`${url}/v1/embeddings`, { method: "POST", body })).json();
  assert.deepEqual([await rq.flush({ timeoutMs: "1m" }), await held()], [true, 0]);
  assert.equal((await usedWhenIdle(near, "unread")).input, 7);
});

test("flush waits for a release that is being retried", async (t) => {
  const { held } = await distant(t, "retried");
  let isDown = false;
  const flaky = await gateway(t, url, () => assert.ok(!isDown));
  const { rq } = connect(t, flaky, { retryTimeoutMs: 300 });
  await rq.acquire("retried", { load }, () => {
    isDown = true;
  });
  const flushed = rq.flush({ timeoutMs: "1m" });
  isDown = false;
  assert.deepEqual([await flushed, await held()], [true, 0]);
});

test("flush waits for the lease of an aborted acquire", async (t) => {
  const { held } = await distant(t, "aborted");
  const abort = new AbortController();
  const slow = await gateway(t, url, (path) => path.includes("acquire") && sleep(200, abort.abort()));
  const { rq } = connect(t, slow);
  await assert.rejects(rq.acquire("aborted", { load, signal: abort.signal }));
  assert.equal(await rq.flush({ timeoutMs: 0 }), false);
  assert.deepEqual([await rq.flush({ timeoutMs: "1m" }), await held()], [true, 0]);
});

test("flush waits for the retried cleanup of a failed acquire", async (t) => {
  const { held } = await distant(t, "failed");
  let isDown = true;
  const flaky = await gateway(t, url, () => assert.ok(!isDown));
  const { rq } = connect(t, flaky, { retryTimeoutMs: 200 });
  await assert.rejects(rq.acquire("failed", { load }));
  assert.deepEqual([await rq.flush({ timeoutMs: 1000 }), await rq.flush({ timeoutMs: 0 })], [false, false]);
  isDown = false;
  assert.deepEqual([await rq.flush({ timeoutMs: "1m" }), await held()], [true, 0]);
});
