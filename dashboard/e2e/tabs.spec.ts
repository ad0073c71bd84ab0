import type { Page } from "@playwright/test";
import { slots } from "./client.ts";
import { expect, live, resourceUrl, test, watch } from "./fixtures.ts";

// Painting ten large pages without a GPU is slow.
test.use({ viewport: { width: 400, height: 500 } });

const decisions = (page: Page) =>
  page.getByRole("region", { name: "Decisions", exact: true }).locator(".tone");

test("ten tabs show live data, and a limit change in the first succeeds", async ({
  page,
  context,
  worker,
  home,
  complaints,
}) => {
  await worker.put("render", slots(1));
  await page.goto(resourceUrl(home, "render"));
  await live(page);
  // Headless tabs all count as visible, like windows side by side.
  const others: Page[] = [];
  while (others.length < 9) {
    const tab = await context.newPage();
    watch(tab, complaints);
    await tab.goto(resourceUrl(home, "render"));
    await live(tab);
    others.push(tab);
  }

  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("At once").fill("7");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator(".done")).toContainText(/Version \d+ took effect/);

  // A page learns of a decision only from the event stream.
  await worker.acquire("render");
  for (const tab of others) {
    await expect(decisions(tab).first()).toHaveText("granted");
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
  await page.goto(resourceUrl(home, "render"));
  await live(page);

  const closed = page.waitForEvent("requestfailed", (request) => request.url().includes("/v1/events"));
  await setHidden(true);
  await closed;
  await worker.acquire("render");
  await setHidden(false);
  await expect(page.locator('[data-figure="held"]')).toHaveText("1");
  await expect(decisions(page).first()).toHaveText("granted");
});
