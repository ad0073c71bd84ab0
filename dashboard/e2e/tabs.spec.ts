import type { Page } from "@playwright/test";
import { slots } from "./client.ts";
import { expect, live, resourceUrl, row, test, watch } from "./fixtures.ts";

// Painting ten large pages without a GPU is slow.
test.use({ viewport: { width: 400, height: 500 } });

test("ten tabs show live data, and a limit change in the first succeeds", async ({
  page,
  context,
  worker,
  home,
  complaints,
}) => {
  test.slow();
  await worker.put("render", slots(1));
  await page.goto(resourceUrl(home, "render"));
  await live(page);
  // Headless tabs all count as visible, like windows side by side.
  const others: Page[] = [];
  while (others.length < 9) {
    const tab = await context.newPage();
    watch(tab, complaints);
    await tab.goto(home);
    await expect(row(tab, "render")).toBeVisible();
    others.push(tab);
  }

  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("At once").fill("7");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator(".done")).toContainText(/Version \d+ took effect/);

  // An open overview learns of a new resource only from the event stream.
  await worker.put("later", slots(1));
  await worker.acquire("later");
  for (const tab of others) {
    await expect(row(tab, "later").locator('[data-figure="held"]')).toHaveText("1");
    await live(tab);
  }
});

test("a hidden tab closes its stream, and catches up when it is shown", async ({ page, worker, home }) => {
  const setHidden = (hidden: boolean) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, hidden);
  await worker.put("render", slots(1));
  await page.goto(home);
  await expect(row(page, "render")).toBeVisible();

  const closed = page.waitForEvent("requestfailed", (request) => request.url().includes("/v1/events"));
  await setHidden(true);
  await closed;
  await worker.put("later", slots(1));
  await setHidden(false);
  await expect(row(page, "later")).toBeVisible();
});
