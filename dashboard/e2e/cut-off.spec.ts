// Finding a tenant that is rejected or starved, starting from the overview.

import { slots, Worker } from "./client.ts";
import { expect, row, test } from "./fixtures.ts";
import { devNode, type Node } from "./node.ts";
import { LOAD, seedModels, spend } from "./tenants.ts";

test("the overview leads to a budget that rejects requests", async ({ page, worker, home }) => {
  const model = `${await seedModels(worker)}a`;
  // The id is unique, because events outlive a test.
  const id = crypto.randomUUID().slice(0, 8);
  const [lane, text] = [`%3Cb%3E${id}`, `tenant:<b>${id}`];
  const reject = () => expect(worker.acquire(model, { lane, load: LOAD })).rejects.toThrow("limit-exceeded");
  await spend(worker, model, lane, lane, "healthy");
  await reject();
  await page.goto(home);

  const budget = row(page, `tenant:${lane}`);
  const both = budget.or(row(page, model));
  await expect(both.locator('[data-figure="rejected"]')).toHaveText(["1", "1"]);
  await reject();
  await expect(both.locator('[data-figure="rejected"]')).toHaveText(["2", "2"]);
  await expect(both.locator(".state-failing")).toHaveCount(2);
  await expect(budget).toContainText(`rejected requests to ${model}`);
  await expect(budget.locator(".meter")).toContainText("70%");
  await expect(row(page, model)).toContainText(`rejected by ${text}`);
  await expect(row(page, "tenant:healthy").locator(".state-failing")).toHaveCount(0);

  await row(page, model).getByRole("link").click();
  await page.getByTestId("blocks").getByRole("link", { name: text }).click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText(text);
  const charted = page.getByRole("group", { name: "Rejections" }).getByRole("img");
  await expect(async () => {
    await reject();
    expect(await charted.getAttribute("aria-label")).toMatch(/most [1-9]/);
  }).toPass();
});

test("search finds an idle tenant by its id or its full name", async ({ page }) => {
  const cluster = await devNode();
  try {
    const [node] = cluster.nodes as [Node];
    const worker = new Worker(node.url);
    await spend(worker, `${await seedModels(worker)}a`, "Acme%20Corp", "globex");
    // After a restart, the node knows of no recent use.
    await node.kill("SIGTERM");
    node.start();
    await node.ready();
    await page.goto(cluster.page(node));
    await expect(page.locator('[data-figure="gap"]')).toContainText("The counts of the group local are");
    const names = page.locator("[data-resource] bdi");
    for (const [typed, shown] of Object.entries({
      "Acme C": "tenant:Acme Corp",
      "tenant:gl": "tenant:globex",
    })) {
      await page.getByRole("searchbox").fill(typed);
      await expect(names).toHaveText([shown]);
      await expect(page.locator("[data-resource] .meter")).toContainText("35%");
    }
    await page.getByRole("searchbox").fill("");
    await expect(names.filter({ hasText: /Acme Corp|globex/ })).toHaveCount(0);
  } finally {
    await cluster.end();
  }
});

test("Wait shows the oldest waiter, even if it is not the next one", async ({ page, worker, home }) => {
  await worker.put("starved", slots(1));
  await worker.acquire("starved");
  await worker.acquire("starved", { priority: 9 });
  let urgent = await worker.acquire("starved", { priority: 0 });
  await page.goto(home);
  // Keep replacing the head of the queue, so that its own wait stays short.
  await expect(async () => {
    const previous = urgent;
    urgent = await worker.acquire("starved", { priority: 0 });
    await worker.release(previous.id);
    expect(await row(page, "starved").locator('[data-figure="wait"]').textContent()).toMatch(
      /^([4-9]|\d\d)(\.\d+)? s$/,
    );
  }).toPass({ intervals: [200] });
});
