// An operator's tasks on three regions, from the dashboard of one region.

import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import type { StatsRange } from "../src/api/types.ts";
import { violations } from "./axe.ts";
import { slots, Worker } from "./client.ts";
import { clockAt } from "./faketime.ts";
import { button, curlScript, expect, row, shell, snippet, test } from "./fixtures.ts";
import { type Node, startCluster, until } from "./node.ts";
import { LOAD, MODEL_LIMITS, MODEL_SETTINGS, spend, spendPerMonth } from "./tenants.ts";

const REGIONS = ["eu", "us", "ap"];
const HOUR_MS = 3_600_000;
const PYTHON = resolve(import.meta.dirname, "../../sdk/python/.venv/bin/python");

test.use({ ignoreHTTPSErrors: true, timezoneId: "UTC" });

/** Queues requests until the node has sampled them, and then ends them. */
async function incident(worker: Worker, placement: string, name: string, waiting: number): Promise<void> {
  await worker.putTemplate(name, `${name}*`, slots(1), { placement });
  const leases = await Promise.all(Array.from({ length: waiting + 1 }, () => worker.acquire(name)));
  const sampled = (depth: number) =>
    until(async () => {
      const stats = await worker.get<StatsRange>(`/v1/stats?range=1m&resource=${name}`);
      return stats.resources[name]?.queue_depth.at(-1) === depth;
    });
  await sampled(waiting);
  await Promise.all(leases.map(({ id }) => worker.release(id)));
  await sampled(0);
}

test("find last night's longest queue, after every node has restarted", async ({ page }) => {
  const night = new Date((Math.floor(Date.now() / HOUR_MS) - 9) * HOUR_MS + 60_000);
  const hour = night.toISOString().slice(11, 13);
  const cluster = await startCluster("e2e", REGIONS, { env: clockAt(night) });
  try {
    const [eu, us] = cluster.nodes as [Node, Node];
    test.skip(!readFileSync(`/proc/${eu.process.pid}/maps`, "utf8").includes("faketime"), "a static binary");
    await Promise.all([
      incident(new Worker(eu.url), "eu", "render", 4),
      incident(new Worker(us.url), "us", "export", 17),
    ]);
    await Promise.all(cluster.nodes.map((node) => node.kill("SIGTERM")));
    for (const node of cluster.nodes) {
      node.env = {};
      node.start();
    }
    await Promise.all(cluster.nodes.map((node) => node.ready()));
    // An idle instance does not outlast the night.
    await fetch(`${us.url}/v1/resources/export`, { method: "DELETE" });
    await until(() => new Worker(eu.url).get("/v1/templates/export"));

    await page.goto(cluster.page(eu));
    await expect(page.locator(".region")).toHaveCount(4);
    await button(page, "Longest queues").click();
    const dialog = page.getByRole("dialog");
    const time = new RegExp(`${hour}:00 to ${hour}:05$`);
    await expect(dialog.locator("td")).toHaveText([
      "export",
      "us",
      time,
      "17",
      "0",
      "render",
      "eu",
      time,
      "4",
      "0",
    ]);
    expect(await violations(page)).toEqual([]);

    await dialog.getByRole("link", { name: "export" }).click();
    await expect(page.getByText("This instance is idle")).toBeVisible();
    const queue = page.getByRole("group", { name: "Queue" });
    await expect(queue.locator(".chart-time")).toHaveText(time);
    await expect(page.locator('[data-figure="gaps"]')).toContainText(`${hour}:05 to`);
    for (const range of ["7 d", "30 d"]) {
      await page.getByText(range, { exact: true }).click();
      await expect(queue.locator(".chart-time")).toHaveText(new RegExp(`^peak 17, .*${hour}:00 to .*:00$`));
      await expect(queue.getByRole("img")).toHaveAccessibleName(/waiting: .* most 17;/);
    }
  } finally {
    await cluster.end();
  }
});

test("find a tenant, raise its cap, pause it, and return it to the template", async ({ page }) => {
  const cluster = await startCluster("e2e", REGIONS);
  try {
    const [eu, us] = cluster.nodes.map((node) => new Worker(node.url)) as [Worker, Worker];
    await eu.putTemplate("tenants", "tenant:*", spendPerMonth(12), {
      placement: "global",
      regional_copies: true,
    });
    await eu.put("eu-model", MODEL_LIMITS, { ...MODEL_SETTINGS, placement: "eu" });
    await us.putTemplate("us", "us/*", MODEL_LIMITS, { ...MODEL_SETTINGS, placement: "us" });
    await spend(eu, "eu-model", "acme", "globex");
    await spend(us, "us/a", "acme");
    await spend(us, "us/b", "acme");
    await until(() => eu.get("/v1/resources/tenant:acme"));
    const request = (load: Record<string, number>) =>
      us.consume("us/a", [{ lane: "acme", load }]).then(() => "granted", String);

    await page.goto(cluster.page(cluster.nodes[0] as Node));
    await page.getByRole("searchbox").fill("acme");
    await expect(row(page, "tenant:acme")).toContainText("budget · global");
    await expect(row(page, "tenant:acme").getByRole("img", { name: "In use" })).toBeVisible();
    await row(page, "tenant:acme").getByRole("link").click();
    const budget = page.getByRole("region", { name: "Budget", exact: true });
    await expect(budget).toContainText(/1\.50 left, with a cap of 12\.00 a month.*Resets in\d/);
    const shares = (name: string) => page.getByRole("table", { name }).locator("td:not(.bar)");
    await expect(shares("By region")).toHaveText(["us", "7.00", "eu", "3.50"]);
    await expect(shares("By resource")).toHaveText(["eu-model", "3.50", "us/a", "3.50", "us/b", "3.50"]);
    await expect(page.locator(".page-head button")).toHaveText(["Pause", "Edit"]);
    await until(async () =>
      JSON.stringify(await us.get("/v1/resources/tenant:acme/stats")).includes("10500000"),
    );
    expect(await request(LOAD)).toContain("Budget tenant:acme");

    await button(page, "Edit").click();
    await expect(page.getByRole("dialog").locator("label")).toHaveText([
      "Quota",
      "Period",
      "Time zone",
      "Limit name",
    ]);
    await page.getByLabel("Quota").fill("50");
    await button(page, "Apply").click();
    await expect.poll(() => request(LOAD)).toBe("granted");
    await expect(budget).toContainText("36.00 left, with a cap of 50.00");

    await button(page, "Pause").click();
    await button(page, "Pause the budget").click();
    await expect(page.locator(".done")).toContainText("tenant:acme was paused");
    await expect.poll(() => request({ input: 0 })).toContain("paused");
    await button(page, "Resume").click();
    await expect.poll(() => request({ input: 0 })).toBe("granted");

    await button(page, "Return to the template").click();
    await expect(page.getByRole("dialog")).toContainText("Used now: 14.00, more than the new quota.");
    await button(page, "Remove the override").click();
    await expect(page.locator(".done")).toContainText("follows the template tenants again");
    await expect(budget).toContainText("2.00 over, with a cap of 12.00");
    await expect(page.locator(".page-head button")).toHaveText(["Pause", "Edit"]);
  } finally {
    await cluster.end();
  }
});

test("create a resource in another region, and run its code with TLS, a key and lost nodes", async ({
  page,
}) => {
  const cluster = await startCluster("e2e", [...REGIONS, "us", "us"], { secure: true });
  try {
    const [eu, us, , ...others] = cluster.nodes as [Node, Node, Node, Node, Node];
    await page.goto(`${cluster.page(eu)}/#/new`);
    await page.getByRole("textbox", { name: "Key" }).fill(cluster.key);
    await button(page, "Use this key").click();
    await page.getByText("Such as 20 a minute").click();
    await page.getByLabel("Name", { exact: true }).fill("maps/us");
    await expect(page.getByLabel("Placement")).toHaveValue("eu");
    await page.getByLabel("Placement").selectOption("us");
    const put = await snippet(page, "Create it with curl");
    await button(page, "Create").click();
    await expect(page.locator(".done")).toBeInViewport();
    await expect(page.locator(".facts")).toHaveText(/^us ·/);
    await expect(page.locator("[data-limit]")).toContainText("20 a minute");

    const run = (script: string) =>
      shell(`set -eu\nexport RATEQUEUE_API_KEY=${cluster.key} RATEQUEUE_CA=${cluster.ca}\n${script}`);
    expect(JSON.parse(await run(put))).toMatchObject({ placement: "us", limits: { rate: { quota: 20 } } });
    const environment = await snippet(page, "Environment");
    expect(environment).toContain(`RATEQUEUE_URL=${[us, ...others].map((node) => node.url)}\n`);
    const [curl, python] = [await curlScript(page), await snippet(page, "Python")];

    await Promise.all([eu.kill(), us.kill()]);
    expect(await run(curl)).toBe("granted\n");
    await run(`${environment}\n${PYTHON} -B <<'END'\n${python}\nEND`);
    const stats = await page.request.get(`${others[0].url}/v1/resources/maps%2Fus/stats`, {
      headers: { authorization: `Bearer ${cluster.key}` },
    });
    expect(await stats.json()).toMatchObject({ held: 0, limits: { rate: { used: 2 } } });
  } finally {
    await cluster.end();
  }
});
