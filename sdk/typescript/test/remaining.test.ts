/** The remaining quota and the warnings that come with a decision. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Rejected } from "../src/index.js";
import { parseRemaining } from "../src/remaining.js";
import { conformance, connect, gateway, ONE_SLOT, startNode } from "./harness.js";

const { url } = await startNode();
const DAY_MS = 86_400_000;

test("headers", () => {
  for (const [header, expected] of conformance<[string | null, object][]>("remaining.json")) {
    const found = Object.entries(parseRemaining(header ?? undefined)).map(([name, each]) => [
      name,
      [each.remaining, each.resetAfterMs === undefined ? null : each.resetAfterMs / 1000],
    ]);
    assert.deepEqual(Object.fromEntries(found), expected);
  }
});

test("grants and rejections have their own budget's remainder, alone and in a batch", async (t) => {
  const { templates, resources } = connect(t, url).rq;
  await templates.put("orgs", {
    match: "org:*",
    limits: { daily: { kind: "rate", quota: 100, window_ms: DAY_MS } },
  });
  await resources.put("api", {
    limits: { slots: { kind: "concurrency", quota: 100 } },
    budgets: ["org:{lane}"],
  });
  const paths = new Set<string>();
  const { rq } = connect(t, await gateway(t, url, (path) => path.includes("release") || paths.add(path)));

  const loads = Array.from({ length: 40 }, (_, n) => 60 + n);
  for (const isRejected of [false, true]) {
    paths.clear();
    const jobs = loads.map(async (load) => {
      const decision = await rq
        .acquire("api", { lane: load, load }, (lease) => lease)
        .catch((error: Rejected) => error);
      const { remaining, resetAfterMs = 0 } = decision.limits[`budget:org:${load}:daily`] ?? {};
      assert.deepEqual([decision instanceof Rejected, remaining], [isRejected, 100 - load]);
      assert.ok(Math.abs(resetAfterMs / DAY_MS - 1) < 0.05, `${resetAfterMs}`);
    });
    await Promise.all(jobs);
    assert.deepEqual(paths, new Set(["/v1/resources/api/acquire", "/v1/acquire:batch"]));
  }
});

test("a waiter gets the remainder at its grant", async (t) => {
  const { rq } = connect(t, url);
  await rq.resources.put("queued", { limits: { slots: { kind: "concurrency", quota: 5, cost: "load" } } });
  const first = await rq.acquire("queued", { load: 5 });
  await using lease = await rq.acquire("queued", { load: 2, onWait: () => void first.release() });
  await lease.extend();
  assert.deepEqual(lease.limits, { slots: { remaining: 3 } });
});

test("a capped time to live is logged once", async (t) => {
  const { rq, warnings } = connect(t, url);
  await rq.resources.put("capped", ONE_SLOT);
  await rq.acquire("capped", { ttlMs: "15m" }, () => assert.equal(warnings.length, 0));
  await rq.acquire("capped", { ttlMs: "2h" }, (lease) => lease.extend());
  assert.equal(warnings.length, 1);
  assert.match(`${warnings}`, /lease\.max_ttl_ms/);
});
