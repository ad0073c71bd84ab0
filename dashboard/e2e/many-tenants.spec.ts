// An operator's tasks on a node with 2,000 tenants, on which requests timed out last night.

import { violations } from "./axe.ts";
import type { Worker } from "./client.ts";
import { limitField } from "./editor.ts";
import { button, expect, resourceUrl, test, watch } from "./fixtures.ts";
import { HOUR_MS, type ManyTenants, manyTenants, NIGHT } from "./many-tenants.ts";
import { LOAD, spendPerMonth } from "./tenants.ts";

test.describe("with 2,000 tenants", { tag: "@nightly" }, () => {
  // One process runs all tests, so that the node is prepared once.
  test.describe.configure({ mode: "default" });
  test.use({ timezoneId: "UTC" });

  let cluster: ManyTenants;
  let admin: Worker;
  let site: string;

  test.beforeAll(async () => {
    cluster = await manyTenants();
    ({ admin, site } = cluster);
  });

  test.afterAll(() => cluster?.end());

  test("find the three tenants nearest their cap, and the paused ones", async ({ page }) => {
    await page.goto(site);
    await page.getByRole("link", { name: "Templates", exact: true }).click();
    await page.getByRole("link", { name: "tenants", exact: true }).click();
    const fullest = page.getByRole("region", { name: "Fullest instances" });
    await expect(fullest).toContainText("3 of 2,000 nearly exhausted");
    for (const [i, cells] of [
      ["tenant:t0777", "99.00", "100.00", "1.00", /99%/],
      ["tenant:t1500 override", "9.80", "10.00", "0.20", /98%/],
      ["tenant:t1999 paused", "97.00", "100.00", "3.00", /97%/],
    ].entries()) {
      const row = fullest.locator("tbody tr").nth(i);
      await expect(row.locator("td")).toHaveText(cells);
      await expect(row).toBeInViewport();
    }
    await expect(page.getByRole("region", { name: "Paused instances" }).locator("td.main")).toHaveText([
      /^tenant:t1200.*unpaid invoice$/,
      /^tenant:t1999/,
    ]);
    await button(page, "Show 100").click();
    await expect(fullest.locator("tbody tr")).toHaveCount(100);
    await fullest.getByRole("link", { name: "tenant:t0777" }).click();
    await expect(page.getByRole("region", { name: "Budget", exact: true })).toContainText("1.00 left");
  });

  test("a template's page works without its lists", async ({ page }) => {
    await page.route("**/v1/templates/*/stats*", (route) => route.abort());
    await page.goto(`${site}/#/t/tenants`);
    await expect(page.getByText("paused instances could not be read")).toBeVisible();
    await expect(page.locator("[data-instance]")).toHaveCount(15);
    await expect(button(page, "Edit")).toBeEnabled();
  });

  test("find last night's timeouts, and open the link to them in a new tab", async ({
    page,
    browser,
    complaints,
  }) => {
    test.skip(!cluster.isShifted, "a static binary");
    await page.goto(site);
    await button(page, "Longest queues").click();
    const row = page.getByRole("dialog").getByRole("row", { name: "export" });
    await expect(row.locator('[data-label="Timeouts"]')).toHaveText("138");
    await row.getByRole("link").click();

    const timeouts = (hour: number, from: string, to: string) => {
      const time = String((NIGHT.getUTCHours() + hour) % 24).padStart(2, "0");
      return new RegExp(`^138 requests timed out in the queue, .*${time}:${from} to ${time}:${to}\\.`);
    };
    await expect(page.locator('[data-figure="timed-out"]')).toHaveText(timeouts(0, "00", "05"));
    await expect(page.locator('[data-figure="period"]')).toHaveText(/, UTC$/);
    await button(page, "Zoom to the timeouts").click();
    await expect(page).toHaveURL(/\?range=24h&from=.*Z&to=.*Z$/);

    // A colleague in another time zone, whose clock is a week behind.
    const tab = await browser.newPage({ timezoneId: "Asia/Kolkata" });
    watch(tab, complaints);
    await tab.clock.setSystemTime(Date.now() - 7 * 24 * HOUR_MS);
    await tab.goto(page.url());
    await expect(tab.locator('[data-figure="timed-out"]')).toHaveText(timeouts(5, "30", "35"));
    await expect(tab.locator('[data-figure="period"]')).toHaveText(/:20 to .*:45, Asia\/\w+ \(UTC\+5:30\)$/);
    const chart = tab.getByRole("group", { name: "Timeouts" }).getByRole("img");
    await expect(chart).toHaveAccessibleName(/most 138/);
    await expect(chart).toBeInViewport();
    expect(await violations(tab)).toEqual([]);
    await tab.close();
  });

  test("create a budget template, and a priced template that charges it", async ({ page }) => {
    await page.goto(`${site}/#/templates`);
    await page.getByRole("link", { name: "New template" }).click();
    await page.getByLabel("Template name").fill("tenants");
    await button(page, "Create").click();
    await expect(page.getByRole("alert")).toContainText("tenants already exists");
    await page.getByLabel("Name", { exact: true }).fill("team:*");
    await page.getByLabel("Template name").fill("teams");
    await page.getByLabel("Quota").fill("5");
    await page.getByLabel("Placement").selectOption("global");
    await button(page, "Create").click();
    await expect(page.locator("h1")).toHaveText("teams");
    expect(await admin.get("/v1/templates/teams")).toMatchObject({
      match: "team:*",
      limits: spendPerMonth(5),
      regional_copies: true,
    });

    await page.getByRole("link", { name: "New", exact: true }).click();
    await page.getByLabel("Name", { exact: true }).fill("openai/*");
    await limitField(page, "tpm", "Quota").fill("900m");
    await page.getByLabel("Input price", { exact: true }).fill("2.50");
    await page.getByLabel("Budgets to charge").fill("team:{lane}");
    await page.getByLabel("Output price").fill("10");
    await expect(page.getByRole("alert")).toContainText("need cache_read too");
    await page.getByLabel("Cached input price").fill("1.25");
    await button(page, "Create").click();
    await expect(page.locator("h1")).toHaveText("openai");

    // The cap of 5.00 allows one request of 3.50.
    const request = () =>
      admin.consume("openai/gpt-4o", [{ lane: "red", load: LOAD }]).then(() => "granted", String);
    await expect.poll(request).toBe("granted");
    expect(await request()).toContain("Budget team:red");
  });

  test("an idle tenant's page warns of a mistyped name, and a tiny cap is saved", async ({ page }) => {
    await admin.putTemplate("users", "user:*", spendPerMonth(100));
    await page.goto(resourceUrl(site, "user:Acme"));
    await expect(page.getByText("check its spelling")).toBeVisible();
    await button(page, "Pause").click();
    await page
      .getByRole("dialog")
      .getByRole("button", { name: /^Pause the/ })
      .click();
    await expect(page.locator(".done")).toContainText("user:Acme was paused.");
    await expect(page.locator(".done")).toBeInViewport();

    await page.goto(`${site}/#/t/users`);
    await button(page, "Edit").click();
    await page.getByLabel("Quota").fill("0.0005");
    await button(page, "Apply").click();
    await expect
      .poll(() => admin.get("/v1/templates/users"))
      .toMatchObject({ limits: { spend_per_month: { quota: 500 } } });
  });
});
