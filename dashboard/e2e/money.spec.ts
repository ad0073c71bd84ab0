// Exact amounts, the export of a report, and the pages of long lists.

import { readFile } from "node:fs/promises";
import type { Page } from "@playwright/test";
import { violations } from "./axe.ts";
import { slots } from "./client.ts";
import { button, expect, resourceUrl, shell, test } from "./fixtures.ts";
import { BINARY } from "./node.ts";
import { LOAD, MODEL_LIMITS, seedModels, spend, spendPerMonth } from "./tenants.ts";

async function download(page: Page, action: string): Promise<{ name: string; text: string }> {
  const [file] = await Promise.all([page.waitForEvent("download"), button(page, action).click()]);
  return { name: file.suggestedFilename(), text: await readFile(await file.path(), "utf8") };
}

test("a report downloads with the same bytes as the command's CSV", async ({ page, worker, home }) => {
  const prefix = await seedModels(worker);
  await spend(worker, `${prefix}a`, "=1+1", "+a", "-a", "@a", "0042", "a", "a", "a-b", "Z", "a%2Cb");
  const reports = [{}, { billed: { ...LOAD, searches: 1, constructor: 2 } }, { spend: "0.000001" }];
  for (const [i, report] of reports.entries())
    await worker.release((await worker.acquire(`${prefix}b`, { lane: `t${i % 2}`, load: LOAD })).id, report);
  // These have no prices, and more dimensions than the file has columns.
  await worker.put(`${prefix}free`, MODEL_LIMITS, { usage_days: 35 });
  const loadOf = (lane: number) =>
    Object.fromEntries(Array.from({ length: 15 }, (_, i) => [`d${lane}_${i}`, 1 + (i % 3)]));
  await worker.consume(
    `${prefix}free`,
    [0, 1, 2, 3, 4].map((i) => ({ lane: `t${i}`, load: loadOf(i) })),
  );

  await page.goto(`${home}/#/usage?prefix=${prefix}`);
  const command = `${BINARY} usage --url ${worker.url} --prefix ${prefix} --csv`;
  await button(page, "Export CSV").click();
  await expect(page.getByRole("dialog")).toContainText(/lane 0042 as a number.*64 largest/);
  expect(await violations(page)).toEqual([]);
  const file = await download(page, "Download");
  expect(file.text).toBe(await shell(command));
  expect(file.text).toContain(",'=1+1,");
  expect(file.name).toMatch(/^usage-[\d-]+-to-[\d-]+\.csv$/);

  for (const [label, by] of [
    ["Lane and resource", "lane,resource"],
    ["Lane", "lane"],
    ["Resource", "resource"],
    ["Day", "day"],
  ] as const) {
    await button(page, "Export CSV").click();
    await page.getByLabel("One row for each").selectOption({ label });
    expect((await download(page, "Download")).text, by).toBe(await shell(`${command} --by ${by}`));
  }
});

test("an incomplete report says so before its download", async ({ page, worker, home }) => {
  const prefix = await seedModels(worker, { usage_days: 0 });
  await spend(worker, `${prefix}a`, "acme");
  await page.goto(`${home}/#/usage?prefix=${prefix}`);
  await button(page, "Export CSV").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("only monthly rows");
  expect((await download(page, "Download the incomplete report")).name).toContain("-incomplete.csv");

  await button(page, "Export CSV").click();
  await page.getByLabel("One row for each").selectOption({ label: "Lane" });
  await expect(page.getByRole("alert")).toHaveCount(0);
  expect((await download(page, "Download")).text).toContain("acme,1,0,1100000,3.500000");
});

test("the amounts on a page are exact, and add up", async ({ page, worker, home }) => {
  const prefix = await seedModels(worker, { prices: { load: 1_000_000 } });
  await worker.put("tenant:near", spendPerMonth(5));
  await worker.consume(`${prefix}a`, [
    { lane: "small", load: 8_755 },
    { lane: "near", load: 4_995_995 },
  ]);
  await worker.release((await worker.acquire(`${prefix}b`, { lane: "small", load: 6_240 })).id);
  await worker.release((await worker.acquire(`${prefix}b`, { lane: "over" })).id, { used: 12_500_001 });

  await page.goto(`${home}/#/usage?prefix=${prefix}`);
  await expect(page.locator('[data-total="spend"]')).toHaveText("17.510991");
  await expect(page.locator('[data-label="Spend"]')).toHaveText([
    "12.500001",
    "4.995995",
    "0.008755",
    "0.006240",
  ]);
  await expect(page.locator('[data-total="estimated"]')).toHaveText("0.00624");

  await page.goto(resourceUrl(home, "tenant:small"));
  await expect(page.locator('[data-figure="used"]')).toHaveText("0.014995");
  await expect(page.getByRole("table", { name: "By resource" }).locator("td.num")).toHaveText([
    "0.008755",
    "0.006240",
  ]);
  await page.goto(resourceUrl(home, "tenant:near"));
  await expect(page.locator(".limit-use")).toContainText("4.995995 of 5.00 used");
  await expect(page.getByTestId("blocks")).toContainText("0.004005 left");

  await page.goto(`${home}/#/t/tenants`);
  const left = page.getByRole("region", { name: "Fullest instances" }).locator('[data-label="Left"]');
  await expect(left).toHaveText(["2.500001 over", "0.004005", "9.985005"]);
});

test("every paused instance can be listed", async ({ page, worker, home }) => {
  await worker.putTemplate("users", "user:*", slots(1));
  const names = Array.from({ length: 132 }, (_, i) => `user:${100 + i}`);
  await Promise.all(names.map((name) => worker.pause(name)));
  await page.goto(`${home}/#/t/users`);
  const list = page.getByRole("region", { name: "Paused instances" });
  await button(page, "Show 100").click();
  await expect(list.locator("td.main a")).toHaveText(names.slice(0, 100));
  await list.getByRole("button", { name: "Next" }).click();
  await expect(list.locator("td.main a")).toHaveText(names.slice(100));
  await expect(list).toContainText("101 to 132 of 132");
  await expect(list.getByRole("button", { name: "Next" })).toBeDisabled();
});

test("a long queue has pages", async ({ page, worker, home }) => {
  await worker.put("long", slots(1));
  await Promise.all(Array.from({ length: 104 }, () => worker.acquire("long")));
  await page.goto(resourceUrl(home, "long"));
  const places = page.getByRole("region", { name: "Waiting leases" }).locator('[data-label="#"]');
  await button(page, "Next").click();
  await expect(places).toHaveText(["101", "102", "103"]);
  await button(page, "Previous").click();
  await expect(places.first()).toHaveText("1");
});

test("an idle tenant's page links to its earlier usage", async ({ page, worker, home }) => {
  const lane = crypto.randomUUID();
  const prefix = await seedModels(worker, { budgets: [] });
  await spend(worker, `${prefix}a`, lane, "other");
  await worker.put(`${prefix}a`, MODEL_LIMITS, { budgets: ["tenant:{lane}"] });
  await page.goto(resourceUrl(home, `tenant:${lane}`));
  await expect(page.getByRole("link", { name: "usage since last month" })).toHaveAttribute("href", /lane=/);
  await page.getByRole("link", { name: "usage since last month" }).click();
  await expect(page.locator('[data-total="spend"]')).toHaveText("3.50");
});
