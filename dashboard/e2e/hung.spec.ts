// Requests that never get a response, as on a connection that a gateway has silently dropped.

import type { Page } from "@playwright/test";
import { slots } from "./client.ts";
import { button, expect, live, resourceUrl, test } from "./fixtures.ts";

const TIMEOUT_MS = 20_000;

/** Leaves the `nth` matching request without a response, and lets its timeout pass in the page. */
async function hang(page: Page, url: RegExp, nth: number, trigger: () => Promise<unknown>): Promise<void> {
  let requests = 0;
  await page.route(url, (route) => (++requests === nth ? undefined : route.continue()));
  await trigger();
  await expect.poll(() => requests).toBeGreaterThanOrEqual(nth);
  await page.clock.fastForward(TIMEOUT_MS);
}

/** Opens a view, and keeps its first error in `data-problem`, because the next poll soon clears it. */
async function openAndWatch(page: Page, url: string): Promise<void> {
  await page.goto(url);
  await page.evaluate(() => {
    const { body } = document;
    new MutationObserver(() => {
      body.dataset.problem ||= body.querySelector(".problem")?.textContent ?? "";
    }).observe(body, { childList: true, subtree: true });
  });
}

const LATE = "The node did not respond in time.";

/** The last column is true if the page must report the timeout, although its event stream works. */
const POLLS: [name: string, view: string, url: RegExp, isReported?: boolean][] = [
  ["the overview's rows", "", /\/v1\/stats\?.*resource=render/, true],
  ["a resource's leases", "r/render", /\/leases\?state=held/, true],
  ["a resource's charts", "r/render", /\/v1\/stats\?/],
  ["the templates", "templates", /\/v1\/templates/],
  ["the cluster", "cluster", /\/v1\/cluster$/],
  ["the nodes", "cluster", /\/v1\/cluster\/nodes$/],
];

for (const [name, view, url, isReported] of POLLS) {
  test(`the polling of ${name} continues after a request hangs`, async ({ page, worker, home }) => {
    await worker.put("render", slots(1));
    // A resource with a waiter is polled every 2 s.
    await worker.acquire("render");
    await worker.acquire("render");
    let responses = 0;
    page.on("response", (response) => {
      if (url.test(response.url()) && response.ok()) responses += 1;
    });

    await page.clock.install();
    await hang(page, url, 2, () => openAndWatch(page, `${home}/#/${view}`));
    if (isReported) await expect(page.locator("body")).toHaveAttribute("data-problem", new RegExp(LATE));
    await expect.poll(() => responses).toBeGreaterThanOrEqual(2);
    await expect(page.locator(".problem, .banner")).toHaveCount(0);
  });
}

test("a write that hangs reports its unknown outcome, and can be repeated", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("render", slots(1));
  await page.clock.install();
  await page.goto(resourceUrl(home, "render"));
  await live(page);
  await button(page, "Delete").click();
  const remove = button(page, "Delete the resource");
  await hang(page, /\/v1\/resources\/render$/, 1, () => remove.click());
  await expect(page.getByRole("dialog")).toContainText(`${LATE} The change may have taken effect.`);
  await remove.click();
  await expect(page.locator(".done")).toContainText("render was deleted.");
});
