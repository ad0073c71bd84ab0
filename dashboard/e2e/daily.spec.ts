import type { Page } from "@playwright/test";
import { perMinute, Worker } from "./client.ts";
import { expect, shell, test } from "./fixtures.ts";
import { BINARY, devNode, type Node, threeNodes } from "./node.ts";
import { LOAD, MODEL_LIMITS, seedModels, spend } from "./tenants.ts";

const total = (page: Page, measure = "spend") => page.locator(`[data-total="${measure}"]`);
const budget = (page: Page, name: string) => page.locator(`[data-budget="${name}"]`);

test("usage and budgets show what the leases spent", async ({ page, worker, home }) => {
  await worker.put("trial", perMinute("rpm", 3, "one"));
  const prefix = await seedModels(worker, { shadow_budgets: ["trial", "typo"] });
  await spend(worker, `${prefix}a`, "acme", "acme");
  await worker.release((await worker.acquire(`${prefix}b`, { lane: "%3Cb%3E%7C1", load: LOAD })).id);
  const held = await worker.acquire(`${prefix}b`, { lane: "acme", load: { input: 400_000 } });

  await page.goto(`${home}/#/usage?prefix=${prefix}`);
  const rows = page.locator("[data-usage]");
  await expect(total(page)).toHaveText("10.50");
  await expect(rows.locator("td")).toHaveText([
    ...[
      "acme",
      `${prefix}a`,
      "input 2,000,000, output 200,000",
      "2,200,000",
      "2",
      "0",
      "7.00",
      "0.00",
      "67%",
    ],
    ...[
      "<b>|1",
      `${prefix}b`,
      "input 1,000,000, output 100,000",
      "1,100,000",
      "1",
      "1",
      "3.50",
      "3.50",
      "33%",
    ],
  ]);
  await expect(page.locator(".legend li")).toHaveText(["All days", "acme 7.00", "<b>|1 3.50"]);
  await expect(budget(page, "tenant:acme")).toContainText(/2\.00 left.*10\.00 a month, resets in.*80%/);
  await expect(budget(page, "tenant:%3Cb%3E%7C1")).toContainText("tenant:<b>|1");
  await expect(budget(page, "trial")).toContainText(/shadow\s*1 over/);
  await expect(budget(page, "typo")).toContainText("Not found");

  await worker.release(held.id, { used: { input: 100_000 } });
  await page.getByRole("button", { name: "Refresh" }).click();
  await expect(total(page)).toHaveText("10.75");
  await expect(budget(page, "tenant:acme")).toContainText("2.75 left");

  await page.getByText("Today").click();
  await expect(page).toHaveURL(/from=/);
  await page.locator(".u-over").hover();
  await expect(page.locator(".legend li")).toHaveText([/^\d{4}-/, "acme 7.25", "<b>|1 3.50"]);
});

test("filters are kept in the URL, and do not move the keyboard focus", async ({ page, worker, home }) => {
  const prefix = await seedModels(worker);
  await spend(worker, `${prefix}a`, "acme", "auth0%7C1", "auth0%7C12");
  await page.goto(home);
  await page.getByRole("link", { name: "Usage" }).click();
  await expect(page.locator("main")).toBeFocused();
  const lane = page.getByRole("textbox", { name: "Lane" });
  await page.getByLabel("Resource starts with").fill(prefix);
  await lane.fill("auth0|1");
  await lane.press("Enter");
  await expect(total(page)).toHaveText("3.50");
  await expect(page.locator("[data-budget] h3")).toHaveText(["tenant:auth0|1"]);
  await expect(lane).toBeFocused();

  await page.getByRole("radio", { name: "Spend" }).press("ArrowRight");
  await expect(page.locator(".legend")).toContainText("1,100,000");
  await expect(page.getByRole("radio", { name: "Used" })).toBeFocused();
  await page.reload();
  await expect(lane).toHaveValue("auth0|1");
  await expect(page.locator(".legend")).toContainText("1,100,000");

  await page.getByText("Last month").click();
  await expect(page.getByText("No usage found")).toBeVisible();
  await page.goBack();
  await expect(total(page)).toHaveText("3.50");
  await page.getByLabel("To (UTC)").fill("2001-01-01");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.getByRole("alert")).toHaveText("From must not be after To.");
  await expect(total(page)).toHaveCount(0);
});

test("an empty page explains how to record usage, which needs no prices", async ({ page, worker, home }) => {
  const name = crypto.randomUUID();
  await worker.put(name, MODEL_LIMITS);
  await page.goto(`${home}/#/usage?prefix=${name}`);
  await expect(page.getByText("No budgets found")).toBeVisible();
  const command = (await page.getByRole("region", { name: "No usage" }).locator("pre").textContent()) ?? "";
  await shell(`${command.replace("NAME", name).replace("ratequeue", BINARY)} --url ${worker.url}`);

  await spend(worker, name, "acme");
  await page.getByRole("button", { name: "Refresh" }).click();
  await expect(total(page, "used")).toHaveText("1,100,000");
  await expect(total(page)).toHaveCount(0);
});

test("a month has totals without daily rows, and the chart says what it lacks", async ({
  page,
  worker,
  home,
}) => {
  const prefix = await seedModels(worker, { usage_days: 0 });
  await spend(worker, `${prefix}a`, "acme");
  await worker.release((await worker.acquire(`${prefix}a`, { lane: "acme", load: LOAD })).id);
  await page.goto(`${home}/#/usage?prefix=${prefix}`);
  await expect(total(page)).toHaveText("7.00");
  await expect(total(page, "estimated")).toHaveText("3.50");
  await expect(page.getByRole("region", { name: "By day" })).toContainText("only monthly rows");
  await expect(page.getByRole("alert")).toHaveCount(0);
});

test("a row names the price that its bill lacked", async ({ page, worker, home }) => {
  const prefix = await seedModels(worker);
  const lease = await worker.acquire(`${prefix}a`, { lane: "acme", load: LOAD });
  await worker.release(lease.id, { billed: { ...LOAD, searches: 1 } });
  await page.goto(`${home}/#/usage?prefix=${prefix}`);
  await expect(total(page)).toHaveText("3.50");
  await expect(page.locator("[data-unpriced]")).toHaveText("No price for searches");
});

test("1,100 tenants are summed in full and shown a page at a time", async ({ page, worker, home }) => {
  const prefix = await seedModels(worker);
  await spend(worker, `${prefix}a`, ...Array.from({ length: 1_100 }, (_, i) => `c${1_000 + i}`), "c2099");
  const requests: string[] = [];
  page.on("request", (request) => requests.push(request.url()));
  await page.goto(`${home}/#/usage?prefix=${prefix}`);
  await expect(total(page)).toHaveText("3,853.50");
  await expect(page.locator("[data-usage]")).toHaveCount(15);
  await expect(page.locator("[data-usage]").first()).toContainText("c2099");
  await expect(page.locator(".legend")).toContainText("1,096 more lanes 3,836.00");
  await expect(page.locator("[data-budget]")).toHaveCount(12);
  // Each budget on the page costs two requests.
  expect(requests.filter((url) => url.includes("/v1/")).length).toBeLessThan(8 + 2 * 12);

  for (const next of await page.getByRole("button", { name: "Next" }).all()) await next.click();
  await expect(page.getByText("16 to 30 of 1,100")).toBeVisible();
  await expect(page.locator("[data-budget]").first()).toContainText("tenant:c1012");
  await page.getByLabel("Find a budget").fill("c2099");
  await page.keyboard.press("Enter");
  await expect(page.locator("[data-budget]")).toHaveText([/tenant:c2099\s*3\.00 left/]);
});

test("a report that reaches the page bound says that it is incomplete", async ({ page, worker, home }) => {
  const prefix = await seedModels(worker);
  await spend(worker, `${prefix}a`, ...Array.from({ length: 101 }, (_, i) => `c${100 + i}`));
  // Pages of one row reach the bound without 100,000 leases.
  await page.route(/v1\/usage.*period=auto/, (route) =>
    route.continue({ url: route.request().url().replace("limit=1000", "limit=1") }),
  );
  await page.goto(`${home}/#/usage?prefix=${prefix}`);
  await expect(page.getByRole("alert")).toContainText(`first 100 rows, up to lane c199 of ${prefix}a`);
  await expect(total(page)).toHaveText("at least 350.00");
});

test("a key with a narrow scope sees its part, and is told so", async ({ page }) => {
  const cluster = await devNode(["--auth"]);
  try {
    const [node] = cluster.nodes as [Node];
    const admin = new Worker(node.url, (await node.says(/rq_[\w-]+/))[0]);
    const prefix = await seedModels(admin);
    await spend(admin, `${prefix}a`, "acme");
    await spend(admin, `${prefix}b`, "acme", "globex");
    await page.goto(`${cluster.page(node)}/#/usage`);
    const signIn = async (action: string, pattern: string) => {
      await page.evaluate(() => sessionStorage.clear());
      await page.reload();
      await page.getByRole("textbox", { name: "Key" }).fill(await admin.createKey(action, pattern));
      await page.getByRole("button", { name: "Use this key" }).click();
    };

    await signIn("read", `${prefix}a`);
    await expect(total(page)).toHaveText("3.50");
    await expect(page.getByText(`This API key can read only ${prefix}a.`)).toBeVisible();
    await expect(page.locator("[data-budget]")).toHaveText([/tenant:\*\s*None found/]);

    await signIn("read", "tenant:acme");
    await expect(page.locator("[data-budget]")).toHaveText([/tenant:acme\s*3\.00 left/]);
    await expect(page.getByText("No usage found")).toBeVisible();

    await signIn("acquire", "*");
    await expect(page.getByText("This API key may not read anything")).toBeVisible();
    await expect(page.getByText("No usage found")).toHaveCount(0);
  } finally {
    await cluster.end();
  }
});

test("an unreachable region is named, and the totals become lower bounds", async ({ page }) => {
  const cluster = await threeNodes("e2e", ["eu", "us", "ap"]);
  try {
    const [eu, us] = cluster.nodes as [Node, Node];
    for (const [i, node] of [eu, us].entries()) {
      const worker = new Worker(node.url);
      await worker.put(`model-${i}`, MODEL_LIMITS, { usage_days: 1, placement: ["eu", "us"][i] });
      await spend(worker, `model-${i}`, "acme");
    }
    await page.goto(`${cluster.page(eu)}/#/usage`);
    await expect(total(page, "leases")).toHaveText("2");
    await us.kill();
    await page.getByRole("button", { name: "Refresh" }).click();
    await expect(page.getByRole("alert")).toHaveText([
      /usage of us may be missing/,
      /budgets of us may be missing/,
    ]);
    await expect(total(page, "leases")).toHaveText("at least 1");
  } finally {
    await cluster.end();
  }
});
