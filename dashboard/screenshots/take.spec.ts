// Takes the pictures of docs/images from three regions under load.

import { resolve } from "node:path";
import { expect, type Page, test } from "@playwright/test";
import { live, resourceUrl } from "../e2e/fixtures.ts";
import { Network } from "../e2e/network.ts";
import { type Node, startCluster } from "../e2e/node.ts";
import { startLoad } from "./load.ts";

const IMAGES = resolve(import.meta.dirname, "../../docs/images");
/** The charts show one minute, and the sliding window fills during the minute before it. */
const LOAD_MS = 125_000;
/** One node in each region, because nine nodes under load starve on a small machine. */
const PLACEMENTS = ["eu", "us", "ap"];
const ROUND_TRIPS_MS: Record<string, number> = { "eu us": 80, "ap eu": 120, "ap us": 150 };

function roundTripMs(a: number, b: number): number {
  return ROUND_TRIPS_MS[[PLACEMENTS[a - 1], PLACEMENTS[b - 1]].sort().join(" ")] ?? 0;
}

async function overview(page: Page, home: string): Promise<void> {
  await page.goto(home);
  await live(page);
  // The other regions are polled in turn.
  await expect(page.locator('[data-figure="rate"]')).toHaveText(Array(9).fill(/\/s/));
  await expect(page.locator(".row").first()).toContainText(/is full.*9\d%/, { timeout: 30_000 });
}

async function resource(page: Page, home: string): Promise<void> {
  await page.goto(resourceUrl(home, "openai-eu"));
  await page.getByText("1 min", { exact: true }).click();
  await expect(page.locator(".chart canvas")).toHaveCount(6);
  // Both cards must show the same usage.
  const blocked = /tpm is full: ([\d,]+) of 450,000 used.* fits in .*\1 of 450,000 used/;
  await expect(page.locator("main")).toHaveText(blocked, { timeout: 120_000 });
}

test("pictures", async ({ browser }) => {
  const network = new Network(roundTripMs);
  const cluster = await startCluster("production", PLACEMENTS, network);
  const [node] = cluster.nodes as [Node];
  const stop = await startLoad((region) => (cluster.nodes[PLACEMENTS.indexOf(region)] as Node).url);
  try {
    await new Promise((done) => setTimeout(done, LOAD_MS));
    for (const [name, height, show] of [
      ["overview", 890, overview],
      ["resource", 1180, resource],
    ] as const) {
      const page = await browser.newPage({ viewport: { width: 1280, height }, colorScheme: "light" });
      await show(page, cluster.page(node));
      await page.screenshot({ path: `${IMAGES}/${name}.png`, animations: "disabled" });
      await page.close();
    }
    await stop();
  } finally {
    await cluster.end();
    network.close();
  }
});
