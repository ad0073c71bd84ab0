/** A client's memory of a silent node, and of a cluster in which no node responds. */

import assert from "node:assert/strict";
import dns from "node:dns";
import { test } from "node:test";
import type { RateQueue } from "../src/index.js";
import { bound } from "./clock.js";
import { connect, NOWHERE, ONE_SLOT, serve, skipper, startCluster, startNode, until } from "./harness.js";
import { suspend } from "./suspend.js";

function isDegraded(rq: RateQueue, name: string): Promise<boolean> {
  return rq.acquire(name, (lease) => lease.degraded);
}

async function assertOpensAtOnce(rq: RateQueue, name: string): Promise<void> {
  const began = performance.now();
  assert.ok(await isDegraded(rq, name));
  assert.ok(performance.now() - began < bound(300));
}

test("a silent leader is avoided until it is ready", async (t) => {
  let [isReady, requests, probes] = [false, 0, 0];
  const leader = await serve(t, ({ url }, response) => {
    if (url === "/readyz") response.writeHead(isReady ? 200 : 503).end(() => probes++);
    else if (++requests && isReady) response.end("{}");
  });
  const follower = await serve(t, (_, response) => response.setHeader("ratequeue-leader", leader).end("{}"));
  const { rq } = connect(t, [leader, follower], { retryTimeoutMs: 1000 });
  const skip = skipper(t);
  const sendAfter = async (ms: number) => {
    skip(ms);
    for (let n = 0; n < 10; n++) await rq.resources.stats("r");
  };
  for (const ms of [0, 2100, 2100]) await sendAfter(ms);
  assert.deepEqual([requests, probes], [1, 2]);
  isReady = true;
  await sendAfter(2100);
  assert.ok(requests > 1);
});

test("a stopped cluster costs one wait and one warning, also behind a gateway", async (t) => {
  const gateway = await serve(t, (_, response) => response.writeHead(502).end());
  const { rq, warnings } = connect(t, [NOWHERE, gateway], { onUnavailable: "allow", retryTimeoutMs: 500 });
  assert.ok(await isDegraded(rq, "user:0"));
  await assertOpensAtOnce(rq, "user:1");
  assert.equal(warnings.length, 1);
});

test("a hung cluster is an outage of all names until a node responds", async (t) => {
  const { url, child } = await startNode();
  const { rq } = connect(t, url, { onUnavailable: "allow" });
  await rq.resources.put("r", ONE_SLOT);
  suspend(child.pid);
  assert.ok(await isDegraded(rq, "user:0"));
  await assertOpensAtOnce(rq, "r");
  child.kill("SIGCONT");
  const resumed = performance.now();
  await until(async () => !(await isDegraded(rq, "r")));
  assert.ok(performance.now() - resumed < bound(4000));
});

test("slow new connections do not turn a lost region into an outage of all names", async (t) => {
  let [lookupMs, checks] = [3000, 0];
  const { lookup } = dns;
  t.mock.method(dns, "lookup", (_: string, options: dns.LookupOptions, callback: () => void) => {
    setTimeout(() => lookup("127.0.0.1", options, callback), lookupMs);
  });
  const node = await serve(t, ({ url }, response) => {
    if (url === "/healthz") checks++;
    response.writeHead(url?.includes("/far/") ? 504 : 200).end("{}");
  });
  const options = { onUnavailable: "allow", retryTimeoutMs: 60_000 } as const;
  const { rq, warnings } = connect(t, node.replace("127.0.0.1", "localhost"), options);
  await rq.resources.stats("near");
  // Still above 1 s, but with a margin for a busy machine.
  lookupMs = 1500;
  assert.ok(await isDegraded(rq, "far"));
  assert.doesNotMatch(warnings.join(), /No node is reachable/);
  await until(() => checks > 0);
});

test("a lost region does not open local limits", async (t) => {
  const [near, far] = await startCluster({ eu: [1], us: [2] });
  assert.ok(near && far);
  const { rq } = connect(t, [near.url, far.url], { onUnavailable: "allow" });
  for (const placement of ["eu", "us"]) {
    await rq.resources.put(placement, { ...ONE_SLOT, placement });
    await isDegraded(rq, placement);
  }
  suspend(far.child.pid);
  assert.deepEqual([await isDegraded(rq, "us"), await isDegraded(rq, "eu")], [true, false]);
  far.child.kill("SIGCONT");
});
