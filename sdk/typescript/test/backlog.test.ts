/** A client's own overload is not an outage: many waiters, few sockets and a blocked event loop. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeSync } from "node:fs";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { LeaseLost, type RateQueue, WaitTimeout } from "../src/index.js";
import { LongPolls } from "../src/polls.js";
import { connect, forwarded, ONE_SLOT, scratch, serve, startNode, until } from "./harness.js";

const { url } = await startNode();
const QUEUED = { ...ONE_SLOT, queue: { max_wait_ms: 600_000 } };

interface Seen {
  path: string;
  key: string;
  body: { hold_ms?: number; items?: { key: string }[] };
}
/** Returns a status to respond with in place of the node. */
type Intercept = (seen: Seen) => number | undefined | Promise<number | undefined>;

/** Starts a gateway to the node that records its requests. */
async function gateway(t: TestContext, intercept: Intercept = () => undefined) {
  const seen: Seen[] = [];
  const front = await serve(t, async (request, response) => {
    const body = await text(request).catch(() => "");
    const key = String(request.headers["idempotency-key"] ?? "");
    const one = { path: request.url ?? "", key, body: JSON.parse(body || "{}") };
    seen.push(one);
    const status = await intercept(one);
    if (status) return void response.writeHead(status).end();
    try {
      const headers = forwarded(request);
      const reply = await fetch(url + one.path, {
        method: request.method ?? "",
        body: body || null,
        headers,
      });
      response.writeHead(reply.status).end(await reply.text());
    } catch {
      response.destroy();
    }
  });
  return { front, seen };
}

/** Creates a resource with one slot, and holds it. */
async function occupy(t: TestContext, name: string) {
  const { rq } = connect(t, url);
  await rq.resources.put(name, QUEUED);
  const lease = await rq.acquire(name);
  t.after(() => lease.release());
  const queued = (depth: number) => until(async () => (await rq.resources.stats(name)).queue_depth === depth);
  return { rq, lease, queued };
}

/** Starts acquires, and returns the list to which each adds its outcome. */
function crowd(rq: RateQueue, name: string, count: number, signal?: AbortSignal): unknown[] {
  const outcomes: unknown[] = [];
  for (let n = 0; n < count; n++) {
    const job = rq.acquire(name, { signal }, (lease) => (lease.degraded ? "degraded" : "granted"));
    void job.catch((error) => error).then((outcome) => outcomes.push(outcome));
  }
  return outcomes;
}

// Alone, because the gateway shares the event loop: while other bursts block that, it is a node that does
// not respond.
test("a burst of acquires stays limited, shares its polls, and leaves the queue when cancelled", async (t) => {
  const { queued } = await occupy(t, "burst");
  const { front, seen } = await gateway(t, () => sleep(80, undefined));
  const { rq, warnings } = connect(t, front, { onUnavailable: "allow" });
  const cancel = new AbortController();
  const outcomes = crowd(rq, "burst", 2000, cancel.signal);
  await queued(2000);
  const items = () => seen.flatMap(({ body }) => body.items ?? []).length;
  await until(() => items() > 4000);
  assert.deepEqual([outcomes, warnings], [[], []]);
  assert.ok(seen.filter(({ body }) => body.hold_ms === 0).length < 200, "few short polls are sent alone");

  cancel.abort();
  await queued(0);
  assert.ok(seen.filter(({ path }) => path.endsWith("/release")).length < 200, "releases are batched");
});

describe("backlog", { concurrency: 3 }, () => {
  test("an acquire that is cancelled during its batch leaves nothing behind", async (t) => {
    const { queued } = await occupy(t, "cancelled");
    const cancel = new AbortController();
    let isCancelled = false;
    const { front, seen } = await gateway(t, async ({ body }) => {
      if (!body.items || isCancelled) return;
      isCancelled = true;
      cancel.abort();
      await sleep(300);
      const keys = body.items.map((item) => item.key);
      repeated.push(
        ...seen.filter(
          (each) =>
            keys.includes(each.key) || (each.body !== body && keys.includes(each.body.items?.[0]?.key ?? "")),
        ),
      );
      return undefined;
    });
    const repeated: Seen[] = [];
    const { rq } = connect(t, front);
    const outcomes = crowd(rq, "cancelled", 50, cancel.signal);
    await until(() => outcomes.length === 50);
    assert.ok(await rq.flush({ timeoutMs: 30_000 }));
    await queued(0);
    assert.equal(
      new Set(seen.flatMap(({ key, body }) => body.items?.map((item) => item.key) ?? key).filter(Boolean))
        .size,
      50,
    );
    assert.deepEqual(repeated, [], "no cleanup overtook the batch");
  });

  test("a burst at a node that hangs still falls back, or moves to the next node", async (t) => {
    const hung = await serve(t, () => {});
    const alone = connect(t, hung, { onUnavailable: "allow", retryTimeoutMs: 500 });
    const degraded = crowd(alone.rq, "hung", 2000);
    await until(() => degraded.length === 2000);
    assert.deepEqual(new Set(degraded), new Set(["degraded"]));
    // One warning for each 5 s of the outage, and not for each waiter.
    assert.ok(alone.warnings.length >= 1 && alone.warnings.length <= 7, alone.warnings.join());

    await connect(t, url).rq.resources.put("hung", {
      limits: { slots: { kind: "concurrency", quota: 2000 } },
    });
    const granted = crowd(connect(t, [hung, url], { onUnavailable: "allow" }).rq, "hung", 1200);
    await until(() => granted.length === 1200);
    assert.deepEqual(new Set(granted), new Set(["granted"]));
  });

  test("without a batch route, requests are sent alone", async (t) => {
    await connect(t, url).rq.resources.put("alone", {
      limits: { slots: { kind: "concurrency", quota: 300 } },
    });
    const { front, seen } = await gateway(t, ({ body }) => (body.items ? 404 : undefined));
    const { rq } = connect(t, front);
    for (let round = 0; round < 2; round++) {
      const outcomes = crowd(rq, "alone", 100);
      await until(() => outcomes.length === 100);
      assert.deepEqual(new Set(outcomes), new Set(["granted"]));
    }
    assert.equal(seen.filter(({ path }) => path === "/v1/acquire:batch").length, 1);
  });

  test("a parked waiter reports its position, and learns of its timeout and its end", async (t) => {
    const { rq, queued } = await occupy(t, "parked");
    crowd(rq, "parked", 150);
    await queued(150);
    const positions: number[] = [];
    const last = assert.rejects(
      rq.acquire("parked", { onWait: ({ position }) => positions.push(position) }),
      LeaseLost,
    );
    await until(() => positions.length > 1);
    assert.deepEqual(new Set(positions), new Set([151]));
    await assert.rejects(rq.acquire("parked", { timeoutMs: 300 }), { code: "wait-timeout" });

    let id = "";
    for await (const lease of rq.resources.leases("parked", "waiting")) id = lease.id;
    await fetch(`${url}/v1/leases/${id}/release`, { method: "POST" });
    await last;
  });

  test("a waiter long-polls at once beside a backlog of another resource or priority", async (t) => {
    const { queued } = await occupy(t, "crowded");
    await occupy(t, "beside");
    const { front, seen } = await gateway(t);
    const { rq } = connect(t, front);
    crowd(rq, "crowded", 200);
    await queued(200);
    for (const [name, priority] of [
      ["beside", 5],
      ["crowded", 0],
    ] as const) {
      rq.acquire(name, { priority, idempotencyKey: name }).catch(() => {});
      const requests = () => seen.filter(({ key }) => key === name);
      await until(() => requests().length > 1);
      assert.deepEqual(
        requests()
          .slice(0, 2)
          .map(({ body }) => body.hold_ms),
        [0, 5000],
      );
    }
  });
});

test("waiting for a socket is not a failure", async (t) => {
  await connect(t, url).rq.templates.put("each", { ...ONE_SLOT, match: "each:*" });
  const { front } = await gateway(t, () => sleep(400, undefined));
  const { rq } = connect(t, front, { onUnavailable: "allow" });
  // Different resources are not batched, so these take ten round trips, which is longer than the fallback waits.
  const jobs = Array.from({ length: 320 }, (_, n) => rq.acquire(`each:${n}`, (lease) => lease.degraded));
  assert.deepEqual(new Set(await Promise.all(jobs)), new Set([false]));
});

test("a blocked event loop is not an outage", async (t) => {
  await occupy(t, "blocked");
  const { rq, warnings } = connect(t, url, { onUnavailable: "allow", retryTimeoutMs: 1000 });
  const start = () => assert.rejects(rq.acquire("blocked", { timeoutMs: 500 }), WaitTimeout);
  // One acquire in a long poll, and one that has not connected yet.
  const polling = start();
  await sleep(200);
  const connecting = start();
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2500);
  await Promise.all([polling, connecting]);
  assert.deepEqual(warnings, []);
});

test("a waiter that is dropped after a silence queues again, unless it has its own key", async (t) => {
  const { rq, lease, queued } = await occupy(t, "silent");
  const generated = rq.acquire("silent", { timeoutMs: 60_000 }, () => "granted");
  const own = assert.rejects(rq.acquire("silent", { idempotencyKey: "silent" }), LeaseLost);
  await queued(2);
  const ids: string[] = [];
  for await (const { id } of rq.resources.leases("silent", "waiting")) ids.push(id);
  // To the client, this is the same as being dropped after 15 s.
  const real = performance.now.bind(performance);
  const date = Date.now.bind(Date);
  t.mock.method(performance, "now", () => real() + 15_000);
  t.mock.method(Date, "now", () => date() + 15_000);
  for (const id of ids) await fetch(`${url}/v1/leases/${id}/release`, { method: "POST" });
  await own;
  await queued(1);
  await lease.release();
  assert.equal(await generated, "granted");
});

test("a host name lookup that waits for a busy thread pool is not an outage", async (t) => {
  await connect(t, url).rq.resources.put("named", ONE_SLOT);
  const { rq } = connect(t, url.replace("127.0.0.1", "localhost"), {
    onUnavailable: "allow",
    retryTimeoutMs: 1000,
  });
  // Each read of an empty pipe occupies a thread until it gets its byte.
  const pipe = join(scratch, "pipe");
  execFileSync("mkfifo", [pipe]);
  await using ends = await open(pipe, "r+");
  const threads = Number(process.env.UV_THREADPOOL_SIZE ?? 4);
  const reads = Array.from({ length: threads }, () => ends.read(Buffer.alloc(1)));
  const degraded = rq.acquire("named", (lease) => lease.degraded);
  await sleep(2000);
  writeSync(ends.fd, Buffer.alloc(threads));
  await Promise.all(reads);
  assert.equal(await degraded, false);
});

test("queues share the long polls, and each gives them to its oldest waiters", () => {
  const polls = new LongPolls(100);
  const enter = (queue: string, count: number) =>
    Array.from({ length: count }, (_, n) => polls.join(queue, `${1000 + n}`));
  const [many, others] = [enter("many", 1000), enter("other", 50)];
  assert.equal(many.filter((waiter) => polls.claim(waiter)).length, 75);
  assert.equal(others.filter((waiter) => polls.claim(waiter)).length, 13);
  for (const waiter of many.slice(0, 75)) polls.claim(waiter);
  const counts = [many, others].map((queue) => queue.findIndex((waiter) => !waiter.hasSlot));
  assert.deepEqual(counts.sort(), [37, 38]);
  assert.ok(polls.claim(polls.join("third", "1")));
});

test("queues that do not move leave long polls for one that does", (t) => {
  const polls = new LongPolls(16);
  const stalled = Array.from({ length: 50 }, (_, n) => polls.join(`tenant ${n}`, "1"));
  assert.equal(stalled.filter((waiter) => polls.claim(waiter)).length, 16);
  const real = performance.now.bind(performance);
  t.mock.method(performance, "now", () => real() + 5000);
  for (const waiter of stalled) polls.claim(waiter);
  assert.equal(stalled.filter((waiter) => waiter.hasSlot).length, 14);

  const [first, second] = [polls.join("quick", "1"), polls.join("quick", "2")];
  assert.deepEqual([polls.claim(first), polls.claim(second)], [true, false]);
  polls.leave(first);
  assert.ok(second.hasSlot);
});
