// Changing the settings of lanes.

import type { Page } from "@playwright/test";
import type { Resource } from "../src/api/types.ts";
import { perMinute, slots } from "./client.ts";
import { meetConflict } from "./editor.ts";
import { button, expect, resourceUrl, test } from "./fixtures.ts";
import { spendPerMonth } from "./tenants.ts";

async function fill(page: Page, fields: Record<string, string>): Promise<void> {
  for (const [label, text] of Object.entries(fields)) {
    await page.getByRole("dialog").getByLabel(label, { exact: true }).fill(text);
  }
}

async function apply(page: Page, fields: Record<string, string>): Promise<void> {
  await fill(page, fields);
  await button(page, "Apply").click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
}

test("a lane keeps what it inherited, and removing its ceiling grants its waiter", async ({
  page,
  worker,
  home,
}) => {
  const [lane, others] = ["%3Cb%3Ea%7C1", { weight: 2, max: { slots: 1 }, max_waiting: 5 }];
  await worker.put("llm", { ...slots(4), ...perMinute("tpm", 90_000) }, { lanes: { "*": others } });
  await worker.acquire("llm", { lane });
  const granted = worker.turn("llm", { lane }, AbortSignal.timeout(60_000));
  await page.goto(resourceUrl(home, "llm"));

  await button(page, "Change the lane <b>a|1").click();
  await apply(page, { Weight: "5", "Reserve of tpm": "20k" });
  expect((await worker.get<Resource>("/v1/resources/llm")).lanes).toEqual({
    "*": others,
    [lane]: { ...others, weight: 5, reserve: { tpm: 20_000 } },
  });
  expect(await worker.get("/v1/resources/llm/stats")).toMatchObject({ held: 1, queue_depth: 1 });

  const settings = page.locator(`[data-lane="${lane}"] .muted`);
  await expect(settings).toContainText("reserves tpm 20,000");
  await button(page, "Change the lane <b>a|1").click();
  await apply(page, { "Ceiling of slots": "" });
  await granted;
  expect(await worker.get("/v1/resources/llm/stats")).toMatchObject({ held: 2, queue_depth: 0 });

  await expect(settings).not.toContainText("at most");
  await button(page, "Remove the lane <b>a|1").click();
  await expect(page.locator(".preview")).toContainText(/Lane <b>a\|1: weight 5;.* → none/);
  await apply(page, {});
  expect((await worker.get<Resource>("/v1/resources/llm")).lanes).toEqual({ "*": others });
});

test("invalid settings are explained, and a concurrent change is kept", async ({ page, worker, home }) => {
  await worker.put("llm", slots(4));
  await page.goto(resourceUrl(home, "llm"));
  await button(page, "Change a lane").click();
  const dialog = page.getByRole("dialog");
  await fill(page, { Lane: "constructor", Weight: "1001", "Reserve of slots": "5" });
  await expect(dialog).toContainText("from 1 to 1,000");
  await expect(button(page, "Apply")).toBeDisabled();
  await fill(page, { Weight: "3" });
  await button(page, "Apply").click();
  await expect(dialog.getByRole("alert")).toContainText("reserve");

  await worker.put("llm", slots(9), { lanes: { constructor: { max: { slots: 7 } } } });
  await meetConflict(page);
  await apply(page, {});
  const { lanes = {} } = await worker.get<Resource>("/v1/resources/llm");
  expect(Object.entries(lanes)).toEqual([
    ["constructor", { weight: 3, max: { slots: 7 }, reserve: { slots: 5 } }],
  ]);
});

test("a template's prefix takes a ceiling in money, and no reserve", async ({ page, worker, home }) => {
  await worker.putTemplate("teams", "team:*", spendPerMonth(5_000), { lanes: { web: { weight: 2 } } });
  await page.goto(`${home}/#/t/teams`);
  await button(page, "Change a lane").click();
  await fill(page, { Lane: "pro|*" });
  await expect(page.getByLabel("Reserve of")).toHaveCount(0);
  await apply(page, { "Ceiling of spend_per_month": "1200.50" });
  await expect(page.locator("[data-lane]").first()).toContainText("at most spend_per_month 1,200.50");
  await button(page, "Change the lane pro|*").click();
  await apply(page, { Weight: "2" });
  expect((await worker.get<Resource>("/v1/templates/teams")).lanes).toEqual({
    web: { weight: 2, max: {} },
    "pro%7C*": { weight: 2, max: { spend_per_month: 1_200_500_000 } },
  });
});
