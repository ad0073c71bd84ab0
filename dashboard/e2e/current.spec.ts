// Every figure of one node is current, or marked as unknown or old.

import { execFileSync } from "node:child_process";
import { mkdir, writeFile } from "node:fs/promises";
import type { Page } from "@playwright/test";
import type { StatsRange } from "../src/api/types.ts";
import { perMinute, slots, Worker } from "./client.ts";
import { pauseClock, within } from "./clock.ts";
import { button, cell, expect, live, resourceUrl, row, test } from "./fixtures.ts";
import { DEADLINE_MS, devNode, type Node, until } from "./node.ts";
import { MODEL_SETTINGS, spendPerMonth } from "./tenants.ts";

/** The time in which a page shows a change of health. */
const PROMPTLY_MS = 5_000;

test("rows that are filtered out or on another page are current when they appear", async ({
  page,
  worker,
  home,
}) => {
  await Promise.all(Array.from({ length: 60 }, (_, i) => worker.put(`r${i + 1}`, perMinute("rpm", 1))));
  await page.goto(home);
  const names = page.locator("[data-resource] a");
  await expect(page.locator('[data-figure="shown"]')).toHaveText("50 of 60 shown.");
  await button(page, "Next").click();
  await expect(names).toHaveText(Array.from({ length: 10 }, (_, i) => `r${i + 51}`));

  await page.locator(".segments").getByText("Full").click();
  await expect(page.getByText("No resource matches")).toBeVisible();
  await worker.acquire("r57");
  await expect(names).toHaveText(["r57"]);

  await page.locator(".segments").getByText("All").click();
  await page.getByRole("searchbox").fill("r11");
  await expect(names).toHaveText(["r11"]);
  await Promise.all(Array.from({ length: 7 }, () => worker.acquire("r57", { wait_ms: 50 })));
  await page.getByRole("searchbox").fill("");
  await expect(cell(page, "r57", "timeouts")).toHaveText("7");

  await page.getByLabel("Order").selectOption("Fullest");
  await worker.acquire("r56");
  await expect(names.first()).toHaveText("r56");
});

test("rows keep their order under the pointer, but not for long", async ({ page, worker, home }) => {
  for (const name of ["first", "second"]) await worker.put(name, slots(1));
  await page.clock.install();
  await page.goto(home);
  await row(page, "first").waitFor();
  await pauseClock(page);
  // The list listens to the pointer from its next frame on.
  await page.clock.runFor(250);
  await row(page, "first").hover();
  await worker.acquire("second");
  const names = page.locator("[data-resource] a");
  await expect(async () => {
    await row(page, "first").hover();
    await page.clock.runFor(100);
    expect(await cell(page, "second", "held").textContent()).toBe("1");
  }).toPass({ intervals: [100] });
  expect(await names.allTextContents()).toEqual(["first", "second"]);
  await within(page, 10_000, () => expect(names).toHaveText(["second", "first"]));
});

test("rejections count only for the time that was recorded", { tag: "@nightly" }, async ({ page }) => {
  const cluster = await devNode();
  try {
    const [node] = cluster.nodes as [Node];
    const worker = new Worker(node.url);
    await worker.putTemplate("tenants", "tenant:*", spendPerMonth(1));
    await worker.put("model", slots(100), { ...MODEL_SETTINGS, prices: { load: 1_000_000 } });
    const lanes = Array.from({ length: 2_000 }, (_, i) => `t${i}`);
    await worker.consume(
      "model",
      lanes.map((lane) => ({ lane, load: 1_000_000 })),
    );
    const hasSeries = async (name: string) =>
      name in (await worker.get<StatsRange>(`/v1/stats?range=1h&resource=${name}`)).resources;
    const lane = await until(async () => {
      const last = lanes.pop();
      return !(await hasSeries(`tenant:${last}`)) && last;
    });
    const figure = page.locator(".standing dl > div", { has: page.locator('[data-figure="rejected"]') });
    await page.goto(resourceUrl(cluster.page(node), `tenant:${lane}`));
    await expect(figure).toContainText("Not recorded");

    // These rejections earn the tenant a series, which begins after them.
    const rejectedAt = Date.now();
    const reject = () => expect(worker.acquire("model", { lane, load: 1_000 })).rejects.toThrow("Budget");
    for (let i = 0; i < 7; i++) await reject();
    await expect(figure).toHaveText(/^Rejected since .*\d$/, { timeout: 2 * DEADLINE_MS });
    const since = /\d\d:\d\d:\d\d/.exec((await figure.locator("dt").textContent()) ?? "")?.[0];
    const sinceMs = Date.parse(`${new Date().toDateString()} ${since}`);
    expect(sinceMs).toBeGreaterThanOrEqual(rejectedAt - 2_000);

    await page.getByRole("link", { name: "Overview" }).first().click();
    await expect(cell(page, `tenant:${lane}`, "rejected")).toHaveText("7");
  } finally {
    await cluster.end();
  }
});

test("the throughput of a new resource equals that of the API", async ({ page, worker, home }) => {
  await worker.put("new", perMinute("rpm", 5));
  await worker.consume("new", Array(5).fill({ load: 1 }));
  expect(await worker.get("/v1/resources/new/stats")).toMatchObject({ throughput: { granted_per_s: 0.5 } });
  await page.goto(resourceUrl(home, "new"));
  const chart = page.getByRole("group", { name: "Throughput" }).getByRole("img");
  await expect(chart).toHaveAccessibleName(/most 0\.5\/s/);
});

test("every page of a frozen node is marked as old, until the node runs again", async ({ context }) => {
  const cluster = await devNode();
  const [node] = cluster.nodes as [Node];
  try {
    await new Worker(node.url).put("render", slots(1));
    await context.clock.install();
    const pages: Page[] = [];
    for (const view of ["", "r/render", "templates", "cluster"]) {
      const page = await context.newPage();
      await page.setViewportSize({ width: 400, height: 500 });
      await page.goto(`${cluster.page(node)}/#/${view}`);
      await live(page);
      pages.push(page);
    }
    node.process.kill("SIGSTOP");
    // The next read is due within 2 s, and overdue 3 s later.
    await within(pages[0] as Page, 7_000, () =>
      Promise.all(pages.map((page) => expect(page.locator("main")).toHaveClass("stale"))),
    );
    for (const page of pages) await expect(page.locator(".banner")).toContainText("The last update was at");
    node.process.kill("SIGCONT");
    for (const page of pages) await live(page);
  } finally {
    await cluster.end();
  }
});

test("an overload shows on the cards of both pages", async ({ page, context }, info) => {
  // With this library and these settings, the node takes 10 ms for each request.
  const [library, settings] = [info.outputPath("slowdown.so"), info.outputPath("slowdown")];
  await mkdir(info.outputDir, { recursive: true });
  execFileSync("cc", ["-shared", "-fPIC", "-o", library, "../scripts/availability/overload/slowdown.c"]);
  await writeFile(settings, Uint32Array.of(0, 10, 0, 0));
  const cluster = await devNode([], {
    LD_PRELOAD: library,
    SLOWDOWN_FILE: settings,
    TOKIO_WORKER_THREADS: "1",
  });
  let surgeEnd = Date.now() + 4 * DEADLINE_MS;
  try {
    const [node] = cluster.nodes as [Node];
    test.skip(!node.hasLoaded(library), "a static binary");
    const worker = new Worker(node.url);
    await worker.put("r", perMinute("rpm", 1_000_000));
    await context.clock.install();
    const second = await context.newPage();
    await Promise.all([page.goto(cluster.page(node)), second.goto(`${cluster.page(node)}/#/cluster`)]);
    await expect(second.locator(".node-state")).toHaveText("Healthy");
    await live(page);

    const call = async () => {
      while (Date.now() < surgeEnd) await worker.acquire("r").catch(() => {});
    };
    for (let i = 0; i < 300; i++) void call();
    await node.says(/this node is overloaded/);
    await within(page, PROMPTLY_MS, () =>
      Promise.all([
        expect(page.locator(".region.bad")).toContainText("1 unhealthy"),
        expect(second.locator(".node-state")).toContainText(/overloaded/i),
        ...[page, second].map((one) =>
          expect(one.getByRole("region", { name: "Notices" })).toContainText("is overloaded"),
        ),
      ]),
    );
  } finally {
    surgeEnd = 0;
    await cluster.end();
  }
});

test("the page of a deleted resource follows its return, and says that it has no queue", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("lock", slots(1));
  await page.goto(resourceUrl(home, "lock"));
  await live(page);
  await worker.delete("lock");
  await expect(page.getByText("Resource not found")).toBeVisible();
  await worker.put("lock", slots(1), { queue: { max_waiting: 0 } });
  await worker.acquire("lock");
  await expect(page.getByTestId("blocks")).toContainText("the next request is rejected");
  await live(page);
});

test("an idle instance follows its template, and keeps an open edit through failed reads", async ({
  page,
  worker,
  home,
}) => {
  await worker.putTemplate("users", "user:*", slots(1));
  await page.goto(resourceUrl(home, "user:ann"));
  await expect(page.locator(".hero")).toContainText("1 at once");
  await worker.putTemplate("users", "user:*", slots(2));
  await expect(page.locator(".hero")).toContainText("2 at once");

  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByLabel("At once").fill("7");
  await page.route(/\/v1\/resources\/user/, (route) => route.abort());
  await expect(page.locator(".banner")).toContainText("These figures are out of date");
  await page.unrouteAll();
  await live(page);
  await expect(page.getByLabel("At once")).toHaveValue("7");
});

test("a link to the charts opens on them while requests wait", async ({ page, worker, home }) => {
  await worker.put("q", slots(1));
  await Promise.all(Array.from({ length: 40 }, () => worker.acquire("q")));
  await page.goto(`${resourceUrl(home, "q")}?range=15m`);
  await expect(page.locator("[data-lease]").first()).toBeAttached();
  await expect(page.getByRole("group", { name: "Queue", exact: true })).toBeInViewport({ ratio: 1 });
});
