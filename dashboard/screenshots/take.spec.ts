// Takes overview.png and resource.png from the cluster of `make demo`.

import { resolve } from "node:path";
import { expect, type Page, test } from "@playwright/test";
import { live, resourceUrl, row } from "../e2e/fixtures.ts";
import { Node } from "../e2e/node.ts";
import { serveDist } from "../e2e/site.ts";

const IMAGES = resolve(import.meta.dirname, "../../docs/images");
/** The gauges fill during the first minute. */
const LOAD_MS = 75_000;
/** The tenant with the backlog is rejected for a part of each minute. */
const SLOW = { timeout: 60_000 };

async function overview(page: Page, home: string): Promise<void> {
  await page.goto(home);
  await live(page);
  await expect(page.locator("[data-resource]", { hasText: "budget · global" })).toHaveCount(3, SLOW);
  await expect(row(page, "openai-us").locator('[data-figure="depth"]')).toHaveText(/[1-9]/, SLOW);
  await expect(page.locator("[data-resource]").last()).toContainText("tenant:");
  await expect(row(page, "openai-eu").locator(".place")).toContainText("tpm", SLOW);
}

async function resource(page: Page, home: string): Promise<void> {
  await page.goto(resourceUrl(home, "openai-eu"));
  await expect(page.locator(".chart canvas")).toHaveCount(7);
  await expect(page.getByTestId("blocks")).toContainText("lanes take turns", SLOW);
}

test("pictures", async ({ browser }) => {
  const demo = new Node(["cluster", "demo", "--http", "127.0.0.1:0"]);
  const site = process.env.DASHBOARD_DIST ? await serveDist(() => demo.url, "") : null;
  try {
    await demo.ready();
    await new Promise((done) => setTimeout(done, LOAD_MS));
    for (const [name, height, show] of [
      ["overview", 740, overview],
      ["resource", 882, resource],
    ] as const) {
      const page = await browser.newPage({ viewport: { width: 1280, height }, colorScheme: "light" });
      await show(page, site?.url ?? demo.url);
      await page.screenshot({ path: `${IMAGES}/${name}.png`, animations: "disabled" });
      await page.close();
    }
  } finally {
    await site?.close();
    await demo.kill("SIGINT");
  }
});
