/** The bill of a lease after each kind of ending, with a real node behind a gateway that can fail. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { promisify } from "node:util";
import { connect, serve, skipper, startNode, until, usedWhenIdle } from "./harness.js";

const { url } = await startNode();
/** In millionths: 1,000 for a request, 1 for an input token and 10 for an output token. */
const prices = { one: 1e9, input: 1e6, output: 1e7, cache_read: 1e6, cache_write: 2e6 };
const load = { input: 100, output: 100 };
const messages = [{ role: "user", content: "abcd".repeat(10) }];
const POST = { method: "POST", body: JSON.stringify({ max_tokens: 16_000, messages }) };

async function setUp(t: TestContext, name: string) {
  const admin = connect(t, url).rq;
  await admin.resources.put(name, {
    limits: { slots: { kind: "concurrency", quota: 4 } },
    prices,
    usage_days: 2,
  });
  const gateway = { isDown: false, releases: [] as unknown[], rejected: [] as string[] };
  const front = await serve(t, async (request, response) => {
    const { method = "", url: path = "" } = request;
    const body = await text(request);
    if (gateway.isDown && path.includes("release")) {
      gateway.rejected.push(body);
      return void response.writeHead(502).end();
    }
    if (path.endsWith("release")) gateway.releases.push(JSON.parse(body));
    const headers = request.headers as Record<string, string>;
    const reply = await fetch(url + path, { method, body: body || null, headers });
    response.writeHead(reply.status).end(await reply.text());
  });
  const bill = async () => {
    await usedWhenIdle(admin, name);
    const sum = { spend: 0, estimated: 0 };
    for await (const row of admin.dailyUsage({ prefix: name })) {
      sum.spend += row.spend ?? 0;
      sum.estimated += row.estimated_spend ?? 0;
    }
    return sum;
  };
  return { ...connect(t, front, { retryTimeoutMs: 1000 }), admin, front, gateway, bill };
}

/** Returns an Azure endpoint, which reserves `max_tokens`. It streams the events, and stays open. */
async function streaming(t: TestContext, ...events: object[]): Promise<string> {
  const body = events.map((event) => `data: ${JSON.stringify(event)}\n\n`).join("");
  const headers = { "content-type": "text/event-stream" };
  const base = await serve(t, (_, response) => response.writeHead(200, headers).write(body));
  return `${base}/openai/deployments/d/chat/completions`;
}

const delta = (tokens: number) => ({ choices: [{ delta: { content: "abcd".repeat(tokens) } }] });
const usage = { usage: { prompt_tokens: 12, completion_tokens: 30 } };
const STREAMS = {
  short: { events: [delta(20)], spend: 3010, estimated: 2010 },
  long: { events: [delta(500)], spend: 6010, estimated: 5010 },
  counted: { events: [delta(20), usage], spend: 1312, estimated: 0 },
  priority: { events: [{ ...usage, service_tier: "priority" }], spend: 1312, estimated: 312 },
};

for (const [kind, { events, ...expected }] of Object.entries(STREAMS)) {
  for (const ending of ["cancel", "abort", "close"]) {
    test(`a ${kind} stream that ends by ${ending} is billed from what was read`, async (t) => {
      const name = `${kind}-${ending}`;
      const { admin, bill } = await setUp(t, name);
      const { rq, warnings } = connect(t, url);
      const abort = new AbortController();
      const response = await rq.fetch(name)(await streaming(t, ...events), { ...POST, signal: abort.signal });
      const reader = response.body?.getReader();
      await reader?.read();
      assert.equal((await admin.resources.stats(name)).held, 1);
      await (ending === "cancel" ? reader?.cancel() : ending === "abort" ? abort.abort() : rq.close());
      assert.deepEqual(await bill(), expected);
      assert.deepEqual(warnings, []);
    });
  }
}

test("a cancelled backlog pays only for the jobs that started", async (t) => {
  const { admin, bill } = await setUp(t, "backlog");
  const { rq } = connect(t, url);
  const abort = new AbortController();
  const started = await Promise.all([1, 2, 3, 4].map(() => rq.acquire("backlog", { load })));
  const waiters = Array.from({ length: 96 }, () => rq.acquire("backlog", { load, signal: abort.signal }));
  const depth = async () => (await admin.resources.stats("backlog")).queue_depth;
  await until(async () => (await depth()) === 96);
  // The releases leave first, and grant waiters that are already cancelled.
  const releases = started.map((lease) => lease.release());
  abort.abort();
  await Promise.allSettled([...releases, ...waiters]);
  await until(async () => (await depth()) === 0);
  assert.equal((await bill()).spend, 4 * 2100);
});

test("a bill is retried for minutes, without its outdated feedback", async (t) => {
  const { rq, gateway, bill, warnings } = await setUp(t, "outage");
  const lease = await rq.acquire("outage", { load });
  const used = { input: 100, output: 4000 };
  lease.report(used);
  gateway.isDown = true;
  await lease.release({ outcome: "throttled", retryAfterMs: 60_000, observed: { slots: { remaining: 0 } } });
  skipper(t)(540_000);
  await until(() => gateway.rejected.some((body) => !body.includes("observed")));
  gateway.isDown = false;
  assert.deepEqual(await bill(), { spend: 41_100, estimated: 0 });
  assert.deepEqual([gateway.releases, warnings], [[{ used, outcome: "throttled", retry_after_ms: 1 }], []]);
});

const LOST = /may be lost \(lane acme, report \{"used":\{"output":4000\}\}, reserved \{"spend":2100/;

test("a bill that cannot be delivered in ten minutes is logged", async (t) => {
  const { rq, gateway, warnings } = await setUp(t, "lost");
  gateway.isDown = true;
  await rq.acquire("lost", { load, lane: "acme" }, (lease) => lease.report({ output: 4000 }));
  assert.equal(warnings.length, 0);
  skipper(t)(600_000);
  assert.match(await until(() => warnings[0]), LOST);
});

test("a process exits during an outage, and logs its bill once", async (t) => {
  const { front, gateway } = await setUp(t, "exit");
  gateway.isDown = true;
  const exits = ["", "process.exit();", "await rq.close();"].map(async (ending) => {
    const script = `
      import { RateQueue } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
      const rq = new RateQueue({ url: "${front}", retryTimeoutMs: 200 });
      const options = ${JSON.stringify({ load, lane: "acme", retryTimeoutMs: 20_000 })};
      await rq.acquire("exit", options, (lease) => lease.report({ output: 4000 }));
      ${ending}`;
    const args = ["--input-type=module", "--eval", script];
    const { stderr } = await promisify(execFile)(process.execPath, args, { timeout: 30_000 });
    assert.equal(stderr.split(LOST).length, 2, stderr);
  });
  await Promise.all(exits);
});

test("a stream without usage warns if it is charged to a budget", async (t) => {
  const { rq, warnings } = connect(t, url);
  const limits = { tokens: { kind: "rate", quota: 100_000, window_ms: 60_000 } };
  await rq.resources.put("cap", { limits });
  await rq.resources.put("unpriced", { limits, budgets: ["cap"] });
  const base = await serve(t, (_, response) => {
    response
      .writeHead(200, { "content-type": "text/event-stream" })
      .end(`data: ${JSON.stringify(delta(5))}\n\n`);
  });
  await (await rq.fetch("unpriced")(`${base}/v1/chat/completions`, POST)).text();
  assert.match(warnings.join(), /its charge to budgets is an estimate/);
});
