/** A usage report is complete, or it throws. */

import "./clock.js";
import assert from "node:assert/strict";
import { test } from "node:test";
import { type DailyUsage, IncompleteReport, type RateQueue } from "../src/index.js";
import { connect, gateway, kill, ONE_SLOT, startCluster, startNode, until } from "./harness.js";

/** The client's page size. */
const PAGE = 1000;

async function resourcesOf(rows: AsyncIterable<DailyUsage> | Iterable<DailyUsage>): Promise<string[]> {
  const names = [];
  for await (const row of rows) names.push(row.resource);
  return names;
}

/** Returns the error that a report throws in place of its first row. */
async function failureOf(rows: AsyncGenerator<DailyUsage>): Promise<IncompleteReport> {
  const result = await rows.next().catch((error) => error);
  assert.equal(result.name, "IncompleteReport", `got ${JSON.stringify(result)}`);
  assert.ok(result instanceof IncompleteReport);
  return result;
}

async function useOnce(rq: RateQueue, name: string, settings: object): Promise<void> {
  await rq.resources.put(name, { ...ONE_SLOT, prices: { load: "1.00" }, ...settings });
  await rq.acquire(name, (lease) => lease.report(1));
}

test("a report that lacks daily rows throws, unless it is monthly or may be partial", async (t) => {
  const { url } = await startNode();
  const { rq } = connect(t, url);
  await useOnce(rq, "daily", { usage_days: 35 });
  assert.deepEqual(await resourcesOf(rq.dailyUsage()), ["daily"]);

  await useOnce(rq, "monthly", { usage_days: 0 });
  const { message, gaps, unreachable, rows } = await failureOf(rq.dailyUsage());
  assert.match(message, /only monthly rows.*allowPartial: true/);
  assert.deepEqual([gaps.length, unreachable, await resourcesOf(rows)], [1, [], ["daily"]]);
  assert.deepEqual(await resourcesOf(rq.dailyUsage({ period: "month" })), ["daily", "monthly"]);

  const partial = connect(t, url);
  assert.deepEqual(await resourcesOf(partial.rq.dailyUsage({ allowPartial: true })), ["daily"]);
  assert.deepEqual(partial.warnings, [`ratequeue: ${gaps[0]}`]);
  assert.throws(() => rq.dailyUsage({ allowPartial: "false" as never }), /Invalid allowPartial/);
});

test("a region that fails after the first page fails the whole report", async (t) => {
  const [eu, us] = await startCluster({ eu: [1], us: [2] });
  assert.ok(eu && us);
  const admin = connect(t, eu.url).rq;
  const limits = { slots: { kind: "concurrency", quota: 2 * PAGE } };
  await admin.resources.put("eu", { limits, placement: "eu", usage_days: 35 });
  await Promise.all(Array.from({ length: PAGE + 1 }, (_, lane) => admin.acquire("eu", { lane }, () => {})));
  await useOnce(connect(t, us.url).rq, "us", { placement: "us" });
  const inEu = Array(PAGE + 1).fill("eu");
  await until(async () => (await admin.resources.stats("eu")).held === 0);
  assert.deepEqual(await resourcesOf(admin.dailyUsage()), [...inEu, "us"]);

  const url = await gateway(t, eu.url, (path) => path.includes("cursor=") && kill(us.child));
  const { message, unreachable, rows } = await failureOf(connect(t, url).rq.dailyUsage());
  assert.match(message, /the usage in us is missing/);
  assert.ok(unreachable.includes("us"));
  assert.deepEqual(await resourcesOf(rows), inEu);

  const { rq, warnings } = connect(t, eu.url);
  assert.deepEqual(await resourcesOf(rq.dailyUsage({ allowPartial: true })), inEu);
  assert.match(warnings.join(), /the usage in us is missing/);
});
