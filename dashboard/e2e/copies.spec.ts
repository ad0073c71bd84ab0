// A global budget with regional copies.

import type { Page } from "@playwright/test";
import { violations } from "./axe.ts";
import { Worker } from "./client.ts";
import { expect, live, resourceUrl, row, test } from "./fixtures.ts";
import { Network } from "./network.ts";
import { type Node, startCluster } from "./node.ts";
import { LOAD, MODEL_LIMITS, MODEL_SETTINGS, spend, spendPerMonth } from "./tenants.ts";

const COPIED = { placement: "global", regional_copies: true };

async function edit(page: Page, change: () => Promise<unknown>): Promise<void> {
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await change();
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
}

test("three regions share a budget: its row, its usage, its rejections and overdue reports", async ({
  page,
  context,
}) => {
  const network = new Network(() => 20);
  const cluster = await startCluster("e2e", ["eu", "us", "ap"], { network });
  try {
    const [euNode, usNode] = cluster.nodes as [Node, Node];
    const [eu, us] = [new Worker(euNode.url), new Worker(usNode.url)];
    await eu.putTemplate("tenants", "tenant:*", spendPerMonth(10), COPIED);
    await eu.put("eu-model", MODEL_LIMITS, { ...MODEL_SETTINGS, placement: "eu" });
    await us.put("us-model", MODEL_LIMITS, { ...MODEL_SETTINGS, placement: "us" });
    const reject = (worker: Worker, name: string, lane: string) =>
      expect(worker.acquire(name, { lane, load: LOAD })).rejects.toThrow(`Budget tenant:${lane}`);
    const figure = (on: Page, name: string) =>
      on.getByRole("region", { name: "Budget", exact: true }).locator(`[data-figure="${name}"]`);

    await test.step("the overview lists each rejecting budget once, as global", async () => {
      const rejecting = "global · regional copies · rejected requests as a budget";
      await page.goto(cluster.page(euNode));
      await live(page);
      await expect(row(page, "us-model")).toBeVisible();
      await spend(eu, "eu-model", "acme", "acme");
      await reject(eu, "eu-model", "acme");
      await expect(row(page, "eu-model")).toContainText("rejected by tenant:acme");
      await expect(row(page, "tenant:acme")).toContainText(rejecting);
      await spend(us, "us-model", "globex", "globex");
      await reject(us, "us-model", "globex");
      await expect(row(page, "tenant:globex")).toContainText(rejecting);
      await expect(page.locator("[data-resource]")).toHaveCount(4);
      await reject(us, "us-model", "acme");
    });

    await test.step("the other lists have no copies", async () => {
      await page.getByRole("link", { name: "Usage" }).click();
      await expect(page.locator("[data-budget]")).toHaveText([
        /tenant:acme\s+regional copies\s*3\.00 left/,
        /tenant:globex\s+regional copies\s*3\.00 left/,
      ]);
      await page.getByRole("link", { name: "Templates" }).click();
      await expect(page.locator("[data-template]")).toHaveText([/regional copies.*global\s*2$/]);
      await page.getByRole("link", { name: "tenants" }).click();
      await expect(page.locator("[data-instance] .main")).toHaveText(["tenant:acme", "tenant:globex"]);
      await page.locator("[data-instance]").getByRole("link", { name: "tenant:acme" }).click();
    });

    await test.step("the budget's page adds up the regions", async () => {
      await expect(page.locator(".facts")).toContainText("global · regional copies");
      await expect(figure(page, "used")).toHaveText("7.00");
      await us.consume("us-model", [{ lane: "acme", load: { output: 100_000 } }]);
      await expect(figure(page, "used")).toHaveText("8.00");
      await expect(figure(page, "reports")).toHaveText("No region's report is overdue.");
    });

    await test.step("both sides of a partition name the overdue region", async () => {
      const far = await context.newPage();
      await far.goto(resourceUrl(cluster.page(usNode), "tenant:acme"));
      await expect(figure(far, "reports")).toHaveText("No region's report is overdue.");
      network.cut(2, 1);
      network.cut(2, 3);
      await us.consume("us-model", [{ lane: "acme", load: { output: 100_000 } }]);
      await expect(figure(page, "reports")).toHaveText(/^Overdue: us does not respond[^:]*$/);
      await expect(figure(page, "used")).toHaveText("8.00");
      expect(await violations(page)).toEqual([]);
      await expect(figure(far, "reports")).toContainText(/lacks what us has granted in the last \d+ s/);
      await far.close();
      await expect(figure(page, "rejected")).toHaveText("2");
    });

    await test.step("the late report arrives after the partition", async () => {
      network.restore();
      await expect(figure(page, "used")).toHaveText("9.00");
      await expect(figure(page, "reports")).toHaveText("No region's report is overdue.");
    });

    await test.step("reports that cannot be read are left out", async () => {
      // A node lets every key read them, but a proxy may not.
      await page.route("**/v1/cluster/reports", (route) => route.fulfill({ status: 403 }));
      await expect(figure(page, "reports")).toHaveCount(0);
      await expect(figure(page, "used")).toHaveText("9.00");
      await expect(page.locator(".problem, .banner, dialog")).toHaveCount(0);
    });
  } finally {
    await cluster.end();
    network.close();
  }
});

test("an edit keeps the setting, and can remove and add it", async ({ page, worker, home }) => {
  await worker.putTemplate("tenants", "tenant:*", spendPerMonth(10), COPIED);
  await worker.acquire("tenant:acme", { load: { spend: 1 } });
  const field = page.getByLabel("Regional copies");
  const card = page.getByText("Used worldwide");

  for (const [hash, path, quota] of [
    ["t/tenants", "templates/tenants", 20],
    ["r/tenant:acme", "resources/tenant:acme", 30],
  ] as const) {
    await page.goto(`${home}/#/${hash}`);
    await expect(page.locator("h1")).toHaveText(hash.slice(2));
    await edit(page, () => page.getByLabel("Quota").fill(String(quota)));
    await expect(page.locator("[data-limit]")).toContainText(`${quota}.00 a month`);
    await expect(page.locator(".facts")).toContainText("regional copies");
    expect(await worker.get(`/v1/${path}`)).toMatchObject({ ...COPIED, limits: spendPerMonth(quota) });
  }

  await edit(page, () => field.selectOption("off"));
  await expect(card).toHaveCount(0);
  await expect(page.locator(".facts")).not.toContainText("copies");
  expect(await worker.get("/v1/resources/tenant:acme")).toMatchObject({ regional_copies: false });
  await edit(page, () => field.selectOption("on"));
  await expect(card).toBeVisible();
});
