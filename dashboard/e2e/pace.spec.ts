import type { Page } from "@playwright/test";
import { perMinute } from "./client.ts";
import { expect, resourceUrl, test } from "./fixtures.ts";
import { oneNode } from "./node.ts";

const ADAPTIVE = { feedback: { adaptive: true } };

async function createPreset(page: Page, home: string, name: string, withQuotas: boolean): Promise<void> {
  await page.goto(`${home}/#/new`);
  await page.getByLabel("Name").fill(name);
  await page.getByLabel("Requests per minute").fill(withQuotas ? "600" : "");
  await page.getByLabel("Tokens per minute").fill(withQuotas ? "90000" : "");
  await page.getByRole("button", { name: "Create", exact: true }).click();
}

test("a preset without numbers shows what it learns, and never its ceiling", async ({
  page,
  worker,
  home,
}) => {
  await createPreset(page, home, "open", false);
  const [rpm, tpm] = [page.locator('[data-limit="rpm"]'), page.locator('[data-limit="tpm"]')];
  await expect(page.getByText("Kept for 35 days")).toBeVisible();
  await expect(rpm).toContainText("rises with each success");
  await expect(tpm).toContainText("has not reported this quota");
  await expect(tpm.locator(".meter")).toHaveCount(0);

  const lease = await worker.acquire("open", { load: 15_000 });
  await worker.release(lease.id, { observed: { tpm: { remaining: 15_000, limit: 30_000 } } });
  await expect(tpm).toContainText("Paced at 30,000 a minute, because the provider reports this limit.");
  await expect(tpm.locator(".meter")).toContainText(/5\d%/);
  await expect(page.getByText("tpm at 30,000")).toBeVisible();
  await expect(page.locator("main")).not.toContainText(/\d(,\d{3}){3}|resource set/);
});

test("a wrong quota is a warning, and a button resets the pace", async ({ page, worker, home }) => {
  await worker.put("high", perMinute("tpm", 90_000), ADAPTIVE);
  await page.goto(resourceUrl(home, "high"));
  const [tpm, resume] = [
    page.locator('[data-limit="tpm"]'),
    page.getByRole("button", { name: "Reset feedback" }),
  ];
  await expect(tpm).toContainText("0 of 90,000 used");
  await expect(resume).toHaveCount(0);

  const lease = await worker.acquire("high", { load: 100 });
  await worker.release(lease.id, { observed: { tpm: { remaining: 10_000, limit: 30_000 } } });
  await expect(tpm).toContainText("of 30,000 used");
  await expect(tpm.locator(".warn-text code")).toHaveText(
    "ratequeue resource set high limits.tpm.quota=30000",
  );

  await resume.click();
  await expect(tpm).toContainText("100 of 90,000 used");
  await expect(resume).toHaveCount(0);
});

test("the edit form makes a resource adaptive", async ({ page, worker, home }) => {
  await worker.put("plain", perMinute("tpm", 90_000));
  await page.goto(resourceUrl(home, "plain"));
  await page.getByRole("button", { name: "Change limits" }).click();
  await page.getByLabel("Adaptive").selectOption("on");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator(".facts")).toContainText("adaptive");
  expect(await worker.get("/v1/resources/plain")).toMatchObject(ADAPTIVE);
});

test("at feature level 4 a preset falls back, and needs numbers", async ({ page }) => {
  const cluster = await oneNode(4);
  try {
    const [node] = cluster.nodes;
    if (!node) throw new Error("no node");
    await createPreset(page, cluster.page(node), "old", false);
    await expect(page.getByRole("alert")).toContainText("needs RateQueue 0.3.0 at feature level 5");

    await createPreset(page, cluster.page(node), "old", true);
    await expect(page.getByRole("alert")).toContainText("The resource is not adaptive");
    await expect(page.locator('[data-limit="rpm"]')).toContainText("600 a minute, bursts of 10");

    await page.getByRole("link", { name: "New", exact: true }).click();
    await page.getByLabel("Name").fill("fixed");
    await page.getByLabel("Adaptive").selectOption("off");
    await page.getByRole("button", { name: "Create", exact: true }).click();
    await expect(page.getByRole("alert")).toContainText("The resource records no daily usage");
    await expect(page.getByRole("heading", { name: "fixed", exact: true })).toBeVisible();

    await page.getByRole("link", { name: "Usage" }).click();
    await expect(page.getByText("No usage found")).toBeVisible();
  } finally {
    await cluster.end();
  }
});
