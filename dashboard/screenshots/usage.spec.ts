// Takes usage.png and tenant.png. A node serves real leases on each day of a month: it is restarted
// under libfaketime, which shifts the wall clock of that process only.

import { resolve } from "node:path";
import { expect, test } from "@playwright/test";
import { Worker } from "../e2e/client.ts";
import { clockAt } from "../e2e/faketime.ts";
import { devNode, type Node } from "../e2e/node.ts";
import { MODEL_LIMITS, MODEL_SETTINGS, spendPerMonth } from "../e2e/tenants.ts";

const DAYS = 26;
/** Requests to each model on a typical weekday. */
const TENANTS = { acme: 60, globex: 36, initech: 22, umbrella: 12 };
const PRICES = {
  "openai/gpt-4o": { input: 2_500_000, output: 10_000_000, cache_read: 1_250_000 },
  "anthropic/claude-sonnet": { input: 3_000_000, output: 15_000_000, cache_read: 300_000 },
};

/** The same numbers from 0 to 1 each time, by the generator of Park and Miller. */
function numbers(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state * 48_271) % 2_147_483_647;
    return state / 2_147_483_647;
  };
}

/** Returns an afternoon of the current month. */
function afternoon(day: number): Date {
  const now = new Date();
  return new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth(), day, 15, 20));
}

async function serveDay(worker: Worker, day: number, random: () => number): Promise<void> {
  const isWeekend = afternoon(day).getUTCDay() % 6 === 0;
  const activity = (isWeekend ? 0.35 : 1) * (0.7 + day / 40);
  const load = () => ({
    input: Math.round(8_000 + random() * 50_000),
    output: Math.round(300 + random() * 3_000),
  });
  for (const model of Object.keys(PRICES)) {
    const calls = Object.entries(TENANTS).flatMap(([lane, requests]) =>
      Array.from({ length: Math.round(requests * activity * (0.6 + random() * 0.8)) }, () => ({
        lane,
        load: load(),
      })),
    );
    await worker.consume(model, calls);
  }
}

test("usage", async ({ browser }) => {
  const cluster = await devNode([], clockAt(afternoon(1)));
  try {
    const [node] = cluster.nodes as [Node];
    const admin = new Worker(node.url);
    await admin.putTemplate("tenants", "tenant:*", spendPerMonth(200));
    await admin.put("tenant:acme", spendPerMonth(500));
    for (const [name, prices] of Object.entries(PRICES))
      await admin.put(name, MODEL_LIMITS, { ...MODEL_SETTINGS, prices });

    const random = numbers(7);
    for (let day = 1; day <= DAYS; day++) {
      await node.kill("SIGTERM");
      node.env = clockAt(afternoon(day));
      node.start();
      await node.ready();
      await serveDay(new Worker(node.url), day, random);
    }

    const page = await browser.newPage({ viewport: { width: 1280, height: 900 }, colorScheme: "light" });
    await page.clock.setSystemTime(afternoon(DAYS));
    await page.goto(`${cluster.page(node)}/#/usage?by=day`);
    await expect(page.getByText(`1 to 15 of ${DAYS}`)).toBeVisible();
    await page.goto(`${cluster.page(node)}/#/usage`);
    await expect(page.locator("[data-usage]")).toHaveCount(8);
    await expect(page.locator("[data-budget]")).toHaveCount(4);
    const path = resolve(import.meta.dirname, "../../docs/images/usage.png");
    await page.screenshot({ path, fullPage: true, animations: "disabled" });

    await page.setViewportSize({ width: 1280, height: 800 });
    await page.getByRole("link", { name: "tenant:globex" }).click();
    await expect(page.getByRole("table", { name: "By resource" })).toBeVisible();
    await page.screenshot({ path: resolve(path, "../tenant.png"), animations: "disabled" });
  } finally {
    await cluster.end();
  }
});
