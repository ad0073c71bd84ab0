import type { Page, Route } from "@playwright/test";
import { violations } from "./axe.ts";
import { perMinute, slots, type Worker } from "./client.ts";
import { expect, live, resourceUrl, test } from "./fixtures.ts";
import { devNode, type Node } from "./node.ts";
import { spendPerMonth } from "./tenants.ts";

async function seed(worker: Worker): Promise<void> {
  await worker.put(
    "azure/gpt-4.1[eastus]:a-long-name-that-has-to-be-cut-somewhere",
    {
      ...perMinute("tpm", 1_000),
      ...slots(2),
    },
    {
      lanes: { batch: { weight: 2, max: { tpm: 500 } } },
      budgets: ["user-budget:{lane}"],
      prices: { load: 2_500_000 },
      usage_days: 35,
    },
  );
  await worker.putTemplate("users", "user:*", slots(1));
  await worker.acquire("user:a-long-name-that-has-to-be-wrapped-somewhere-on-a-narrow-screen");
  await worker.put("idle", slots(1));
  await worker.putTemplate("budgets", "user-budget:*", spendPerMonth(100));
  await worker.consume("azure/gpt-4.1[eastus]:a-long-name-that-has-to-be-cut-somewhere", [
    { lane: "x".repeat(64) },
    { lane: "default", load: 10 },
  ]);
  for (let i = 0; i < 4; i++) {
    await worker.acquire("azure/gpt-4.1[eastus]:a-long-name-that-has-to-be-cut-somewhere", {
      load: 10,
      lane: "batch",
      metadata: { worker: `ingest-${i}`, path: "/a/very/long/path/that/goes/on/and/on/and/on/and/on/and/on" },
    });
  }
}

const VIEWS: [string, string, (page: Page) => Promise<void>][] = [
  ["overview", "#/", live],
  [
    "resource",
    `#/r/${encodeURIComponent("azure/gpt-4.1[eastus]:a-long-name-that-has-to-be-cut-somewhere")}`,
    async (page) => {
      await live(page);
      await expect(page.getByRole("region", { name: "Waiting leases" }).locator("tbody tr")).toHaveCount(2);
      await expect(page.locator(".chart canvas")).toHaveCount(7);
    },
  ],
  ["budget", "#/r/user-budget:default", (page) => expect(page.locator(".day-chart canvas")).toBeVisible()],
  ["templates", "#/templates", (page) => expect(page.locator("[data-template]").first()).toBeVisible()],
  ["template", "#/t/users", (page) => expect(page.locator("[data-instance]")).toBeVisible()],
  [
    "usage",
    "#/usage?prefix=azure",
    async (page) => {
      await expect(page.locator(".day-chart canvas")).toBeVisible();
      await expect(page.locator("[data-budget]")).toHaveCount(3);
    },
  ],
  ["cluster", "#/cluster", async (page) => expect(page.locator("[data-node]").first()).toBeVisible()],
  ["new", "#/new", async (page) => expect(page.getByLabel("Name", { exact: true })).toBeVisible()],
];

for (const [name, hash, ready] of VIEWS) {
  test(`${name}: axe finds nothing, light or dark, and nothing is wider than 390 px`, async ({
    page,
    worker,
    home,
  }) => {
    await seed(worker);
    await page.emulateMedia({ colorScheme: "light", reducedMotion: "reduce" });
    await page.goto(`${home}/${hash}`);
    await ready(page);
    expect(await violations(page), "light").toEqual([]);
    // Only colours change with the scheme.
    await page.emulateMedia({ colorScheme: "dark" });
    expect(await violations(page, "color-contrast"), "dark").toEqual([]);

    await page.setViewportSize({ width: 390, height: 844 });
    const over = () => page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    await expect.poll(over).toBeLessThanOrEqual(0);
    const widths = await page
      .locator("main .card")
      .evaluateAll((cards) => cards.map((card) => card.clientWidth));
    expect(Math.min(390, ...widths), "cards stand below each other").toBeGreaterThan(340);
  });
}

test("dialogs are found by axe to be sound, and the keyboard reaches everything", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("q", slots(1));
  await page.goto(resourceUrl(home, "q"));
  await page.getByRole("button", { name: "Edit", exact: true }).focus();
  await page.keyboard.press("Enter");
  await expect(page.getByRole("dialog")).toBeVisible();
  expect(await violations(page)).toEqual([]);
  await page.keyboard.press("Escape");
  await expect(page.getByRole("button", { name: "Edit", exact: true })).toBeFocused();

  await page.getByRole("button", { name: "Change a lane" }).press("Enter");
  await expect(page.getByLabel("Lane", { exact: true })).toBeFocused();
  expect(await violations(page)).toEqual([]);
});

test("light and dark can be chosen, and are remembered", async ({ page, home }) => {
  await page.emulateMedia({ colorScheme: "light" });
  await page.goto(home);
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.getByLabel("Theme").selectOption("dark");
  expect(await background()).not.toBe(light);
  await page.reload();
  await expect(page.locator("html")).toHaveAttribute("data-theme", "dark");
});

test("a key is asked for, sent, and kept for the session", async ({ page, home }) => {
  // Keys are not there yet, so the refusal is made here.
  await page.route("**/v1/**", async (route) => {
    if (route.request().headers().authorization === "Bearer rq_1_secret") return route.continue();
    const problem = {
      type: "/problems/unauthenticated",
      title: "No key",
      status: 401,
      code: "unauthenticated",
      detail: "A key is needed.",
    };
    return route.fulfill({ status: 401, contentType: "application/problem+json", json: problem });
  });
  await page.goto(home);
  await page.getByRole("textbox", { name: "Key" }).fill("rq_1_secret");
  await page.getByRole("button", { name: "Use this key" }).click();
  await live(page);
  await page.reload();
  await live(page);
  await expect(page.getByRole("dialog")).toHaveCount(0);
});

test("a late 401 from before the key was entered does not reopen the dialog", async ({ page }) => {
  const cluster = await devNode(["--auth"]);
  try {
    const [node] = cluster.nodes as [Node];
    const [key] = await node.says(/rq_[\w-]+/);
    // Hold back one request without a key, while another one's 401 opens the dialog.
    let requests = 0;
    const held = new Promise<Route>(
      (hold) =>
        void page.route("**/v1/cluster", (route) => (++requests === 1 ? hold(route) : route.continue())),
    );
    await page.goto(`${cluster.page(node)}/#/new`);
    const request = (await held).request();
    await page.getByRole("textbox", { name: "Key" }).fill(key);
    await page.getByRole("button", { name: "Use this key" }).click();
    await page.getByRole("link", { name: "Overview", exact: true }).click();
    await live(page);

    const [late] = await Promise.all([request.response(), (await held).continue()]);
    expect(late?.status()).toBe(401);
    // The next poll follows the late response, and still has the key.
    expect((await page.waitForResponse("**/v1/cluster")).status()).toBe(200);
    expect(await page.locator("dialog, .banner").count()).toBe(0);
  } finally {
    await cluster.end();
  }
});
