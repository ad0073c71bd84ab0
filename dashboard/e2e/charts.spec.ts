// Timeouts in the charts, and zooming by mouse, keyboard and touch.

import type { Page } from "@playwright/test";
import { slots } from "./client.ts";
import { button, expect, resourceUrl, test } from "./fixtures.ts";

test.use({ timezoneId: "Asia/Kolkata", hasTouch: true });

function zoomOf(page: Page): { from: number; to: number } {
  const parameters = new URLSearchParams(page.url().split("?")[1]);
  return { from: Date.parse(parameters.get("from") ?? ""), to: Date.parse(parameters.get("to") ?? "") };
}

test("timeouts appear in open charts, and stay as the charts advance", async ({ page, worker, home }) => {
  await worker.put("late", slots(1));
  await worker.acquire("late");
  await page.goto(resourceUrl(home, "late"));
  await expect(page.locator('[data-figure="period"]')).toHaveText(/, Asia\/\w+ \(UTC\+5:30\)$/);
  await Promise.all([1, 2, 3].map(() => worker.acquire("late", { wait_ms: 50 })));

  const timeouts = page.locator('[data-figure="timed-out"]');
  await expect(timeouts).toContainText("3 requests timed out");
  const period = page.locator('[data-figure="period"]');
  await expect(period).not.toHaveText(String(await period.textContent()));
  await expect(timeouts).toContainText("3 requests timed out");
  await expect(page.getByRole("group", { name: "Timeouts" }).getByRole("img")).toHaveAccessibleName(
    /most [1-3]/,
  );
});

test("the mouse, a finger and the keyboard zoom, and there is a way back", async ({ page, worker, home }) => {
  await worker.put("zoomed", slots(1));
  await worker.acquire("zoomed");
  // These charts show 30 buckets of 5 minutes, because the node's history is shorter than that.
  await page.goto(`${resourceUrl(home, "zoomed")}?range=24h`);
  const plot = page.getByRole("group", { name: "Queue" }).locator(".u-over");
  const period = page.locator('[data-figure="period"]');
  const history = page.getByRole("region", { name: "History" });
  const range = page.getByRole("radio", { name: "24 h" });
  await expect(plot).toBeInViewport();
  const whole = String(await period.textContent());
  const at = async (share: number) => {
    await plot.hover();
    const box = await plot.boundingBox();
    if (!box) throw new Error("the chart is not shown");
    return { x: box.x + box.width * share, y: box.y + box.height / 2 };
  };
  const expectMinutes = async (minutes: number) => {
    await expect(page).toHaveURL(/from=/);
    const { from, to } = zoomOf(page);
    expect(Math.abs((to - from) / 60_000 - minutes)).toBeLessThan(2);
    await expect(range).not.toBeChecked();
    await expect(period).not.toHaveText(whole);
  };
  const expectRange = async () => {
    await expect(page).toHaveURL(/\?range=24h$/);
    await expect(range).toBeChecked();
    await expect(history).toHaveAttribute("aria-busy", "false");
  };

  await plot.click();
  expect(page.url()).not.toContain("from=");
  const [right, left] = [await at(0.8), await at(0.4)];
  await page.mouse.move(right.x, right.y);
  await page.mouse.down();
  await page.mouse.move(left.x, left.y, { steps: 3 });
  await page.mouse.up();
  // The first and the last of the 30 points are 145 minutes apart.
  await expectMinutes(0.4 * 145);
  await page.goBack();
  await expectRange();

  const input = await page.context().newCDPSession(page);
  for (const [type, touchPoints] of [
    ["touchStart", [await at(0.2)]],
    ["touchMove", [await at(0.3)]],
    ["touchMove", [await at(0.4)]],
    ["touchEnd", []],
  ] as const) {
    await input.send("Input.dispatchTouchEvent", { type, touchPoints: [...touchPoints] });
  }
  await expectMinutes(0.2 * 145);
  await button(page, "Reset").tap();
  await expectRange();

  await button(page, "Zoom in").press("Enter");
  await expectMinutes(75);
  await expect(button(page, "Zoom in")).toBeFocused();
  for (const [name, sign] of [
    ["Earlier", -1],
    ["Later", 1],
  ] as const) {
    const [before, label] = [zoomOf(page), String(await period.textContent())];
    await button(page, name).press("Enter");
    await expect(period).not.toHaveText(label);
    expect(Math.sign(zoomOf(page).from - before.from)).toBe(sign);
  }

  await page.goto(`${resourceUrl(home, "zoomed")}?from=2001-01-01T00:00Z&to=2001-01-02T00:00Z`);
  await expect(page.getByText("no history for this period")).toBeVisible();
  await page.goto(`${resourceUrl(home, "zoomed")}?range=ever&from=soon`);
  await expect(page.getByRole("radio", { name: "5 min", exact: true })).toBeChecked();
  await expect(plot).toBeVisible();
});
