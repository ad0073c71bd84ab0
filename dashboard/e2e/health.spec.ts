import { execFileSync } from "node:child_process";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { slots, Worker } from "./client.ts";
import { expect, test } from "./fixtures.ts";
import { devNode, type Node, threeNodes, until } from "./node.ts";

test("the Cluster page names a node whose disk hangs, until it recovers", async ({ page }, info) => {
  // With this library, a node's syncs block while the file `stalled` exists.
  const faults = info.outputPath("faults");
  const library = join(faults, "shim.so");
  await mkdir(faults, { recursive: true });
  execFileSync("cc", ["-shared", "-fPIC", "-o", library, "../scripts/chaos/shim.c"]);

  const cluster = await threeNodes();
  try {
    const [serving, , sick] = cluster.nodes as [Node, Node, Node];
    await sick.kill();
    sick.env = { LD_PRELOAD: library, DISK_FAULTS: faults };
    sick.start();
    await until(async () => (await fetch(`${sick.url}/readyz`)).ok);
    test.skip(!sick.hasLoaded(library), "a static binary");
    await writeFile(join(faults, "stalled"), "");
    await until(() => new Worker(serving.url).put("render", slots(1)).then(() => true));

    await page.goto(cluster.page(serving));
    await page.getByRole("link", { name: "Cluster" }).click();
    const card = page.locator('[data-node="3"]');
    await expect(card).toContainText("Its disk hangs");
    await expect(page.locator('[data-node="1"]')).not.toContainText("disk hangs");
    await page.getByRole("link", { name: "Overview", exact: true }).click();
    await expect(page.locator(".region.bad")).toContainText(/[1-3] unhealthy/);
    await page.getByRole("link", { name: "Cluster" }).click();
    await expect(card).toContainText("Its disk hangs");

    await rm(join(faults, "stalled"));
    await expect(card).not.toContainText("disk hangs");
  } finally {
    await cluster.end();
  }
});

test("the overview and the Cluster page announce a key that is about to expire", async ({ page }) => {
  const cluster = await devNode(["--auth"]);
  try {
    const [node] = cluster.nodes as [Node];
    const [key] = await node.says(/rq_[\w-]+/);
    const headers = { authorization: `Bearer ${key}` };
    await page.goto(`${cluster.page(node)}/#/templates`);
    await page.getByRole("textbox", { name: "Key" }).fill(key);
    await page.getByRole("button", { name: "Use this key" }).click();

    const data = { name: "workers", scopes: [{ action: "read" }], expires_in_ms: 9_000 };
    await expect(await page.request.post(`${node.url}/v1/keys`, { headers, data })).toBeOK();
    await until(async () =>
      (await (await fetch(`${node.url}/v1/cluster/health`, { headers })).text()).includes("workers"),
    );
    for (const name of ["Overview", "Cluster"]) {
      await page.getByRole("link", { name, exact: true }).click();
      await expect(page.locator("h1")).toHaveText(name);
      await expect(page.getByRole("region", { name: "Notices" })).toHaveText(/^API key .*workers.* expire/);
    }
  } finally {
    await cluster.end();
  }
});
