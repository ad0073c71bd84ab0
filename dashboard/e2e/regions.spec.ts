// The overview and the Cluster page of three distant regions. One test covers both, because the start of the
// cluster is a large part of its time.

import type { Locator, Page } from "@playwright/test";
import { violations } from "./axe.ts";
import { perMinute, Worker } from "./client.ts";
import { expect, row, test } from "./fixtures.ts";
import { Network } from "./network.ts";
import { type Node, startCluster } from "./node.ts";

/** The longest name that a region may have. It sorts last. */
const LONG = "w".repeat(63);
const REGIONS = ["eu", "us", LONG];

/** Returns the cell for the link between two regions, which are numbered like their nodes. */
function cell(page: Page, from: number, to: number): Locator {
  return page.locator(`[data-from="${REGIONS[from - 1]}"] td`).nth(to - 1);
}

test("distant regions: rates, round trips, the leader, a broken link and a lost region", async ({ page }) => {
  const network = new Network((a, b) => (a === 1 || b === 1 ? 20 : 100));
  const cluster = await startCluster("e2e", REGIONS, { network });
  try {
    const [eu, us] = cluster.nodes as [Node, Node];
    const regions = page.getByRole("region", { name: "Regions" });
    const problems = regions.getByRole("status");
    const rate = row(page, "far").locator('[data-figure="rate"]');

    await test.step("another region's rate is shown", async () => {
      const worker = new Worker(us.url);
      await worker.put("far", perMinute("rpm", 1_000), { placement: "us" });
      await page.goto(cluster.page(eu));
      await expect(rate).toHaveText("0/s");
      await worker.consume("far", Array(50).fill({ load: 1 }));
      await expect(rate).toHaveText("5.0/s");
      await expect(page.locator('[data-total="granted"]')).toHaveText("5.0/s");
      await page.getByRole("link", { name: "Cluster" }).click();
    });

    await test.step("nodes are grouped, and the round trips and the leader are shown", async () => {
      await expect(page.getByRole("group", { name: "Nodes of us" }).locator("h4")).toHaveText(["Node 2"]);
      await expect(cell(page, 1, 2)).toHaveText(/^[2-9]\d ms$/);
      await expect(cell(page, 2, 3)).toHaveText(/^1\d\d ms$/);
      await expect(regions.locator(".line-label")).toHaveText([/ms$/, /ms$/, /ms$/]);
      await expect(async () => {
        const view = await new Worker(eu.url).get<{ groups: { global: { leader: number } } }>("/v1/cluster");
        const { leader } = view.groups.global;
        expect(await regions.locator(".marker.leading").allTextContents()).toEqual([
          `${REGIONS[leader - 1]}★ global leader`,
        ]);
      }).toPass();
      await expect(problems).toBeEmpty();
    });

    await test.step("a node that rejects the request for the links shows its own", async () => {
      let isDenied = true;
      await page.route("**/v1/cluster/links", (route) =>
        isDenied ? route.fulfill({ status: 403 }) : route.continue(),
      );
      await Promise.all([page.waitForResponse("**/v1/cluster/links"), page.reload()]);
      await expect(cell(page, 1, 2)).toHaveText(/ms$/);
      await expect(cell(page, 2, 3)).toHaveText("–");
      await expect(page.locator(".problem, .banner, dialog")).toHaveCount(0);
      isDenied = false;
    });

    await test.step("a broken link is named, accessibly and on a narrow screen", async () => {
      network.cut(1, 2);
      await expect(problems).toContainText("The link between eu and us is broken.");
      await expect(cell(page, 1, 2)).toHaveText("broken");
      await expect(cell(page, 2, 3)).toHaveText(/ms$/);
      await expect(regions.locator("line.broken")).toHaveCount(1);
      expect(await violations(page), "light").toEqual([]);
      await page.emulateMedia({ colorScheme: "dark" });
      expect(await violations(page, "color-contrast"), "dark").toEqual([]);
      await page.setViewportSize({ width: 390, height: 844 });
      expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBeLessThanOrEqual(390);
    });

    await test.step("a lost region is named", async () => {
      await us.kill();
      await expect(problems).toContainText("Region us is unreachable.");
      await expect(regions.locator(".marker.lost")).toContainText(["unreachable"]);
      await expect(cell(page, 2, 3)).toHaveText("broken");
      await page.getByRole("link", { name: "Overview", exact: true }).click();
      await expect(page.locator(".region.bad", { hasText: "global" })).toContainText("1 of 3 voters down");
    });
  } finally {
    await cluster.end();
    network.close();
  }
});
