/** A client's own overload is not an outage: a blocked event loop, a busy thread pool and few long polls. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeSync } from "node:fs";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { WaitTimeout } from "../src/index.js";
import { LongPolls } from "../src/polls.js";
import { now } from "../src/time.js";
import { RetryWindow } from "../src/window.js";
import { connect, ONE_SLOT, scratch, skipper, startNode } from "./harness.js";

const { url } = await startNode();
const QUEUED = { ...ONE_SLOT, queue: { max_wait_ms: 600_000 } };

/** Creates a resource with one slot, and holds it. */
async function occupy(t: TestContext, name: string) {
  const { rq } = connect(t, url);
  await rq.resources.put(name, QUEUED);
  const lease = await rq.acquire(name);
  t.after(() => lease.release());
}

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

test("an acquire whose attempts keep timing out at a node that responds gives up after 30 s", (t) => {
  const skip = skipper(t);
  const window = new RetryWindow(now(), 3000, Infinity, Infinity);
  let attempts = 0;
  for (; window.leftMs > 0; attempts++) {
    skip(1500);
    window.recordFailure(Infinity, false, now);
  }
  assert.deepEqual([attempts, window.isOutage], [20, false]);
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
