// The pages of one node while other regions change, are partitioned, or lose their majority. One test covers
// all of that, because the start of the cluster is a large part of its time.

import type { ClusterView, NodeItem } from "../src/api/types.ts";
import { violations } from "./axe.ts";
import { slots, Worker } from "./client.ts";
import { within } from "./clock.ts";
import { cell, expect, live, resourceUrl, row, test } from "./fixtures.ts";
import { Network } from "./network.ts";
import { type Node, startCluster, until } from "./node.ts";

/** The regions of the nodes 1 to 7. */
const NODES = ["eu", "eu", "eu", "us", "us", "us", "ap"];

test("three regions: changes elsewhere, a partition and lost majorities", async ({ page, context }) => {
  const network = new Network(() => 4);
  const cluster = await startCluster("e2e", NODES, { network });
  try {
    const node = (id: number) => cluster.nodes[id - 1] as Node;
    const [home, eu, us] = [cluster.page(node(1)), new Worker(node(1).url), new Worker(node(4).url)];
    const card = (name: string) => page.getByRole("button", { name: new RegExp(`^${name} `) });
    const total = (name: string) => page.locator(`[data-total="${name}"]`);
    const gap = page.locator('[data-figure="gap"]', { hasText: "No majority" });
    const expectUnknown = async (name: string) => {
      await expect(row(page, name).getByRole("img", { name: "Unknown" })).toBeVisible();
      await expect(cell(page, name, "held")).toHaveText("–");
    };
    const expectHeld = (name: string) => expect(cell(page, name, "held")).toHaveText("1");

    for (const placement of ["eu", "us", "ap", "global"]) {
      await eu.put(`${placement}-lock`, slots(1), { placement });
      await eu.acquire(`${placement}-lock`, { ttl_ms: 600_000 });
    }
    await eu.putTemplate("users", "user:*", slots(1), { placement: "ap" });
    await eu.putTemplate("teams", "team:*", slots(1), { placement: "us" });
    await eu.acquire("user:ann", { ttl_ms: 600_000 });
    await page.clock.install();
    await page.goto(home);
    await expect(total("held")).toHaveText("5");

    await test.step("a resource that another region creates appears, and goes when it is deleted", async () => {
      await us.put("new", slots(2), { placement: "us" });
      for (let i = 0; i < 5; i++) await us.acquire("new");
      await expect(cell(page, "new", "depth")).toHaveText("3");
      await expect(total("waiting")).toHaveText("3");
      await expect(total("held")).toHaveText("7");
      await us.delete("new");
      await expect(row(page, "new")).toHaveCount(0);
      await expect(total("waiting")).toHaveText("0");
    });

    await test.step("a partitioned region keeps its names, also when selected and after a reload", async () => {
      network.partition([7], [1, 2, 3, 4, 5, 6]);
      await expectUnknown("ap-lock");
      await expect(total("held")).toHaveText("≥ 3");
      await expect(row(page, "user:ann")).toHaveCount(0);
      await expect(gap).toContainText("in the group ap.");
      await expect(page.getByRole("list", { name: "Status colors" })).toContainText("Unknown");
      expect(await violations(page)).toEqual([]);

      await page.reload();
      await expectUnknown("ap-lock");
      await card("ap").click();
      await expect(page.locator("[data-resource] a")).toHaveText(["ap-lock"]);
      await expect(total("held")).toHaveText("–");
      await page.getByRole("link", { name: "Cluster" }).click();
      const group = page.getByRole("region", { name: "Group ap" });
      await expect(group).toContainText("no member responds");
      const lags = page.locator('.members tr:has-text("Node 7") [data-label="Lag"]');
      await expect(lags).toHaveText(["–", "–"]);
      await page.getByRole("link", { name: "Overview", exact: true }).click();
      await expectUnknown("ap-lock");
      await card("ap").click();
    });

    await test.step("the other side of the partition knows only its own figures", async () => {
      await page.goto(cluster.page(node(7)));
      for (const name of ["eu-lock", "us-lock", "global-lock"]) await expectUnknown(name);
      await expectHeld("ap-lock");
      await page.goto(home);
      network.restore();
      await expect(total("held")).toHaveText("5");
      await expect(gap).toHaveCount(0);
    });

    await test.step("a killed follower is on its region's card within 5 s of the node's report", async () => {
      const { groups } = await us.get<ClusterView>("/v1/cluster");
      const follower = groups.us?.leader === 6 ? 5 : 6;
      await node(follower).kill();
      await until(async () => {
        const { items } = await eu.get<{ items: NodeItem[] }>("/v1/cluster/nodes");
        return items.some(({ reachable }) => !reachable);
      });
      await within(page, 5_000, () => expect(card("us")).toContainText("1 of 3 nodes down"));
      await expectHeld("us-lock");
    });

    await test.step("another region without a majority is unknown, although its last node responds", async () => {
      await Promise.all([node(5).kill(), node(6).kill()]);
      await expectUnknown("us-lock");
      await expect(card("us")).toContainText("no leader");
      await expectHeld("eu-lock");
      await page.getByRole("link", { name: "Templates", exact: true }).click();
      await expect(page.locator('[data-label="Instances"]')).toHaveText(["–", "1"]);
      await page.getByRole("link", { name: "Overview", exact: true }).click();
    });

    await test.step("so are the node's own region and the global group", async () => {
      const details = await context.newPage();
      await details.goto(resourceUrl(home, "eu-lock"));
      await live(details);
      await Promise.all([node(2).kill(), node(3).kill(), node(4).kill()]);
      await expect(details.locator(".banner")).toContainText("These figures are out of date");
      await details.close();
      await page.reload();
      for (const name of ["eu-lock", "us-lock", "global-lock"]) await expectUnknown(name);
      await expectHeld("ap-lock");
    });
  } finally {
    await cluster.end();
    network.close();
  }
});
