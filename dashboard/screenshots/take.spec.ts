// Takes the pictures of docs/images from three nodes under load.

import { resolve } from "node:path";
import { expect, type Page, test } from "@playwright/test";
import { live, resourceUrl } from "../e2e/fixtures.ts";
import { type Node, threeNodes } from "../e2e/node.ts";
import { startLoad } from "./load.ts";

const IMAGES = resolve(import.meta.dirname, "../../docs/images");
/** Charts need a past. */
const LOAD_MS = 75_000;

async function overview(page: Page, home: string): Promise<void> {
  await page.goto(home);
  await live(page);
  await expect(page.locator(".row").first()).toContainText("is full");
}

async function resource(page: Page, home: string): Promise<void> {
  await page.goto(resourceUrl(home, "openai-eu"));
  await page.getByText("1 min", { exact: true }).click();
  await expect(page.locator(".chart canvas")).toHaveCount(6);
  // A moment in which there is something to tell: the head has to wait for a while.
  await expect(page.getByTestId("blocks")).toHaveText(/tpm is full.* fits in 1\.\d s/, { timeout: 60_000 });
}

test("pictures", async ({ browser }) => {
  const cluster = await threeNodes("production");
  const [node] = cluster.nodes as [Node];
  const stop = await startLoad(node.url);
  try {
    await new Promise((done) => setTimeout(done, LOAD_MS));
    for (const [name, height, show] of [
      ["overview", 890, overview],
      ["resource", 1140, resource],
    ] as const) {
      const page = await browser.newPage({ viewport: { width: 1280, height }, colorScheme: "light" });
      await show(page, cluster.page(node));
      await page.screenshot({ path: `${IMAGES}/${name}.png`, animations: "disabled" });
      await page.close();
    }
    await stop();
  } finally {
    await cluster.end();
  }
});
