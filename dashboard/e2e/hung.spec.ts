// Requests that never get a response, as on a connection that a gateway has silently dropped.

import type { Page } from "@playwright/test";
import { slots } from "./client.ts";
import { within } from "./clock.ts";
import { button, expect, live, resourceUrl, test } from "./fixtures.ts";

const TIMEOUT_MS = 20_000;
/** The time in which the page must react. It is too short for another timeout. */
const REACTION_MS = 10_000;

/** Leaves the `nth` matching request without a response. */
async function hang(
  page: Page,
  method: string,
  url: RegExp,
  nth: number,
  trigger: () => Promise<unknown>,
): Promise<void> {
  let requests = 0;
  await page.route(url, (route) =>
    route.request().method() === method && ++requests === nth ? undefined : route.continue(),
  );
  await trigger();
  await expect.poll(() => requests).toBeGreaterThanOrEqual(nth);
}

const LATE = "The node did not respond in time.";

const POLLS: [name: string, view: string, url: RegExp][] = [
  ["the overview's rows", "", /\/v1\/overview/],
  ["a resource's leases", "r/render", /\/leases\?state=held/],
  ["a resource's charts", "r/render", /\/v1\/stats\?/],
  ["the templates", "templates", /\/v1\/templates/],
  ["the cluster", "cluster", /\/v1\/cluster$/],
  ["the nodes", "cluster", /\/v1\/cluster\/nodes$/],
];

for (const [name, view, url] of POLLS) {
  test(`a request for ${name} hangs: the page says so, and polls again`, async ({ page, worker, home }) => {
    await worker.put("render", slots(1));
    await worker.acquire("render");
    let responses = 0;
    page.on("response", (response) => {
      if (url.test(response.url()) && response.ok()) responses += 1;
    });

    await page.clock.install();
    await hang(page, "GET", url, 2, () => page.goto(`${home}/#/${view}`));
    await within(page, REACTION_MS, () => expect(page.locator(".badge")).toHaveText("Out of date"));
    await page.clock.fastForward(TIMEOUT_MS);
    await within(page, REACTION_MS, () => expect.poll(() => responses).toBeGreaterThanOrEqual(2));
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
  await hang(page, "DELETE", /\/v1\/resources\/render$/, 1, () => remove.click());
  await page.clock.fastForward(TIMEOUT_MS);
  await within(page, REACTION_MS, () =>
    expect(page.getByRole("dialog")).toContainText(`${LATE} The change may have taken effect.`),
  );
  await remove.click();
  await expect(page.locator(".done")).toContainText("render was deleted.");
});
