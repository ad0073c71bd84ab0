import type { Page } from "@playwright/test";
import { perMinute, slots } from "./client.ts";
import { curlScript, expect, live, resourceUrl, shell, test } from "./fixtures.ts";
import { LOAD, MODEL_LIMITS, MODEL_SETTINGS, seedModels, spend } from "./tenants.ts";

async function edit(page: Page, quota: string, maxWait?: string): Promise<void> {
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("Quota").fill(quota);
  if (maxWait) await page.getByLabel("Maximum wait").fill(maxWait);
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.getByText("took effect")).toBeVisible();
}

test("a resource, an instance and a template show their settings, and an edit keeps them", async ({
  page,
  worker,
  home,
}) => {
  const settings = {
    ...MODEL_SETTINGS,
    shadow_budgets: ["user:{metadata.user}"],
    queue: { fail_fast: true },
  };
  const name = encodeURIComponent(`${await seedModels(worker, settings)}a`);
  await worker.putTemplate("models", "model:*", MODEL_LIMITS, settings);
  await worker.acquire("model:1", { lane: "default", load: LOAD });

  for (const [hash, path] of [
    [`r/${name}`, `resources/${name}`],
    ["r/model:1", "resources/model:1"],
    ["t/models", "templates/models"],
  ]) {
    await page.goto(`${home}/#/${hash}`);
    await expect(page.getByText("took effect")).toHaveCount(0);
    await expect(page.locator(".accounting dd")).toHaveText([
      "tenant:{lane}",
      "user:{metadata.user}",
      "cache_read 1.25",
      "input 2.50",
      "output 10.00",
      "Kept for 35 days",
    ]);
    await expect(page.getByText("Fail fast:")).toBeVisible();
    await edit(page, "5m", "7 s");
    expect(await worker.get(`/v1/${path}`)).toMatchObject({
      ...settings,
      limits: { tpm: { quota: 5e6 } },
      queue: { fail_fast: true, max_wait_ms: 7_000 },
    });
  }
  await page.getByRole("link", { name: "tenant:{lane}" }).click();
  await expect(page.locator("[data-budget]")).toHaveText([/tenant:default\s*6\.50 left/]);
});

test("a limit on spend is shown and edited as money", async ({ page, worker, home }) => {
  await spend(worker, `${await seedModels(worker)}a`, "acme");
  await page.goto(resourceUrl(home, "tenant:acme"));
  const limit = page.locator("[data-limit]");
  await expect(limit).toContainText(/10\.00 a month.*3\.50 of 10\.00 used/);
  await expect(page.getByTestId("blocks")).toContainText("6.50 left, with a cap of 10.00 a month");
  await edit(page, "12.505");
  await expect(limit).toContainText("3.50 of 12.505 used");
  expect(await worker.get("/v1/resources/tenant:acme")).toMatchObject({
    limits: { spend_per_month: { quota: 12_505_000 } },
  });
});

test("the cause of a wait comes before a budget that rejects requests", async ({ page, worker, home }) => {
  const name = `${await seedModels(worker)}a`;
  await spend(worker, name, "acme", "acme");
  await worker.put(name, slots(1), MODEL_SETTINGS);
  await expect(worker.acquire(name, { lane: "acme", load: LOAD })).rejects.toThrow("limit-exceeded");
  await page.goto(resourceUrl(home, name));
  const sentences = page.getByTestId("blocks").locator("p");
  await expect(sentences.first()).toContainText("The budget tenant:acme rejected requests");

  for (const lane of ["first", "second"]) await worker.acquire(name, { lane, load: LOAD });
  await expect(sentences.first()).toContainText("slots is full");
  await expect(sentences.last()).toContainText(/tenant:acme rejected .* never waits for a budget/);
});

test("decisions and leases name the budget and the spend", async ({ page, worker, home }) => {
  await worker.put("trial", perMinute("rpm", 1, "one"));
  const name = `${await seedModels(worker, { shadow_budgets: ["trial"] })}a`;
  await page.goto(resourceUrl(home, name));
  await live(page);
  await spend(worker, name, "a%7C1", "a%7C1");
  await expect(worker.acquire(name, { lane: "a%7C1", load: LOAD })).rejects.toThrow("limit-exceeded");
  const decisions = page.getByRole("region", { name: "Recent decisions" });
  await expect(decisions).toContainText("budget tenant:a|1");
  await expect(decisions).toContainText("used 1,100,000, spend 3.50");

  // The snippet's load must be one that the prices accept.
  await shell((await curlScript(page)).replace("echo granted", "exit"));
  await expect(page.getByRole("region", { name: "Held leases" }).locator(".tag")).toContainText([
    "spend 0.00125",
    "over budget trial",
  ]);
});
