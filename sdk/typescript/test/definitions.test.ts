/** Changes of definitions against a real node: inheritance, plans, currency, dry runs and discarded usage. */

import "./clock.js";
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import { type ChangeOptions, type Definition, presets, type RateQueue } from "../src/index.js";
import { allowedWaitMs, waitLeftMs } from "../src/waits.js";
import { connect, gateway, ONE_SLOT, startCluster, startNode } from "./harness.js";

const NO_TIMEOUT_MS = 2_678_400_000;
const node = await startNode();

function cap(quota: string, period = "month"): Definition {
  return { limits: { cap: { kind: "rate", quota, period, cost: "spend" } } };
}

/** Creates the template `name`, and its instance `tenant`, which has spent 2.50 of 10.00. */
async function setup(t: TestContext) {
  const { rq } = connect(t, node.url);
  const name = randomUUID().slice(0, 8);
  const tenant = `${name}:a`;
  await rq.templates.put(name, { ...cap("10.00"), match: `${name}:*` });
  await rq.resources.setUsage(tenant, { cap: "2.50" });
  return { rq, name, tenant, spent: async () => (await rq.resources.usage(tenant)).limits.cap?.used };
}

test("a tenant follows its plan and keeps its usage", async (t) => {
  const { rq, name, tenant, spent } = await setup(t);
  const plan = `${name}-pro`;
  assert.equal((await rq.templates.put(plan, cap("50.00"))).match, undefined);
  const joined = await rq.resources.put(tenant, { plan });
  assert.deepEqual([joined.plan, joined.own, joined.limits.cap?.quota], [plan, [], 50_000_000]);
  assert.equal((await rq.templates.patch(plan, { limits: { cap: { quota: "60.00" } } })).instances, 1);

  const raised = await rq.resources.patch(tenant, { limits: { cap: { quota: "80.00" } } });
  assert.deepEqual([raised.own, raised.limits.cap?.quota], [["limits.cap.quota"], 80_000_000]);
  const restored = await rq.resources.patch(tenant, { follow: ["limits.cap.quota"] });
  assert.equal(restored.limits.cap?.quota, 60_000_000);
  const left = await rq.resources.patch(tenant, { plan: null });
  assert.deepEqual([left.plan, left.limits.cap?.quota, await spent()], [undefined, 10_000_000, 2_500_000]);
});

test("a put keeps what it omits, and removes what is empty", async (t) => {
  const { rq, name, tenant } = await setup(t);
  const preset = presets.openai({ rpm: 5 });
  const lanes = { "*": { max: { rpm: 2 } }, vip: { max: {} }, other: { weight: 2 } };
  await rq.resources.put(name, { ...preset, budgets: [tenant], prices: { one: "2.50" }, lanes });
  const kept = await rq.resources.put(name, preset);
  assert.deepEqual([kept.budgets, kept.prices], [[tenant], { one: 2_500_000 }]);
  assert.deepEqual([kept.lanes?.vip?.max, kept.lanes?.other?.max], [{}, { rpm: 2 }]);

  const replaced = await rq.resources.put(name, preset, { replace: true, dryRun: true });
  const emptied = await rq.resources.put(name, { ...preset, budgets: [], prices: {}, lanes: {} });
  for (const view of [replaced, emptied])
    assert.deepEqual([view.budgets, view.prices, view.lanes], [[], {}, {}]);
});

test("a definition that is put back keeps its inheritance and its edits", async (t) => {
  const { rq } = connect(t, node.url);
  await rq.templates.put("models", { ...presets.openai({ rpm: 5, tpm: 1000 }), match: "models/*" });
  await rq.resources.patch("models/m", { queue: { max_waiting: 7 } });
  const read = await rq.resources.get("models/m");
  assert.deepEqual((await rq.resources.put("models/m", read)).own, ["queue.max_waiting"]);

  const template = await rq.templates.get("models");
  assert.ok(read.limits.rpm && template.limits.tpm);
  read.limits.rpm.quota = 9;
  template.limits.tpm.quota = 2000;
  await rq.resources.put("models/m", read);
  await rq.templates.put("models", { ...template, prices: { one: "2.50" } });
  const view = await rq.resources.get("models/m");
  assert.deepEqual([view.limits.rpm?.quota, view.limits.tpm?.quota], [9, 2000]);
  assert.deepEqual([view.follows, view.prices, view.uncapped_waits], ["models", { one: 2_500_000 }, true]);
});

const DAILY = cap("10.00", "day");
const CHANGES: Record<string, (rq: RateQueue, name: string, options: ChangeOptions) => Promise<unknown>> = {
  "resources.put": (rq, name, options) => rq.resources.put(`${name}:a`, DAILY, options),
  "resources.patch": (rq, name, options) => rq.resources.patch(`${name}:a`, DAILY, options),
  "resources.delete": (rq, name, options) => rq.resources.delete(`${name}:a`, options),
  "templates.put": (rq, name, options) => rq.templates.put(name, { ...DAILY, match: `${name}:*` }, options),
  "templates.patch": (rq, name, options) => rq.templates.patch(name, DAILY, options),
  "templates.delete": (rq, name, options) => rq.templates.delete(name, options),
};

for (const [method, change] of Object.entries(CHANGES)) {
  test(`${method} discards usage only on request`, async (t) => {
    const { rq, name, tenant, spent } = await setup(t);
    const period = async () => (await rq.resources.get(tenant)).limits.cap?.period;
    const lost = {
      name: "Conflict",
      code: "usage-would-be-lost",
      affected: tenant,
      message: /2\.50.*discardUsage: true/,
    };
    await assert.rejects(change(rq, name, {}), lost);
    await assert.rejects(change(rq, name, { dryRun: true }), lost);
    await assert.rejects(change(rq, name, { discardUsage: "false" as never }), /Invalid discardUsage/);
    await assert.rejects(change(rq, name, { dry_run: true } as never), /Invalid option 'dry_run'/);
    await change(rq, name, { discardUsage: true, dryRun: true });
    assert.deepEqual([await period(), await spent()], ["month", 2_500_000]);

    await change(rq, name, { discardUsage: true });
    if (method === "templates.delete") await assert.rejects(rq.templates.get(name), { name: "NotFound" });
    else if (method === "resources.delete") assert.equal(await spent(), 0);
    else assert.equal(await period(), "day");
  });
}

test("a dry run does not change the limits of the local fallback", async (t) => {
  let isDown = false;
  const url = await gateway(t, node.url, () => assert.ok(!isDown));
  const { rq } = connect(t, url, { onUnavailable: { local: 1 } });
  await rq.resources.put("dry", ONE_SLOT);
  const wider: Definition = { limits: { slots: { kind: "concurrency", quota: 9 } } };
  assert.equal((await rq.resources.put("dry", wider, { dryRun: true })).limits.slots?.quota, 9);
  assert.equal((await rq.resources.patch("dry", wider, { dryRun: true })).limits.slots?.quota, 9);
  isDown = true;
  assert.equal((await rq.tryAcquire("dry"))?.degraded, true);
  assert.equal(await rq.tryAcquire("dry"), null);
});

test("the server judges money", async (t) => {
  const { rq, name, tenant } = await setup(t);
  for (const one of [10, "ten"]) {
    const put = rq.resources.put(name, { ...ONE_SLOT, prices: { one } });
    await assert.rejects(put, { name: "ConfigurationError", message: /prices\.one/ });
  }
  await assert.rejects(rq.resources.setUsage(tenant, { cap: 2.5 }), /Invalid used\.cap/);
  assert.equal((await rq.resources.setUsage(tenant, { cap: 3_000_000 })).limits.cap?.used, 3_000_000);
});

test("during a rolling upgrade, a preset and a plan work", async (t) => {
  const [held] = await startCluster({ eu: [1] }, ["--feature-level-max", "10"]);
  assert.ok(held);
  const preset = presets.openai({ rpm: 5 });
  const { rq } = connect(t, held.url);
  assert.equal((await rq.resources.put("r", preset)).feedback?.adaptive, true);
  await rq.templates.put("pro", preset);
  assert.equal((await rq.resources.put("member", { plan: "pro" })).limits.rpm?.quota, 5);
});

test("a new queue position without a timeout has the largest wait", () => {
  assert.equal(waitLeftMs(NO_TIMEOUT_MS, 5000), NO_TIMEOUT_MS);
  assert.equal(waitLeftMs(30_000, 5000), 25_000);
  assert.equal(waitLeftMs(30_000, 31_000), 1);
});

test("only a max_wait that is set shortens a local wait", async (t) => {
  const { rq } = connect(t, node.url);
  const unset = await rq.resources.put("waits", presets.openai({ rpm: 5 }));
  const set = await rq.resources.patch("waits", { queue: { max_wait_ms: 60_000 } });
  const waits = [1000, 3_600_000, NO_TIMEOUT_MS];
  assert.deepEqual(
    waits.map((ms) => allowedWaitMs(unset, ms)),
    [1000, 3_600_000, 600_000],
  );
  assert.deepEqual(
    waits.map((ms) => allowedWaitMs(set, ms)),
    [1000, 60_000, 60_000],
  );
});
