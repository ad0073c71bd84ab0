// The facts that an operator needs from the dashboard during an incident.

import type { StatsRange } from "../src/api/types.ts";
import { perMinute, slots } from "./client.ts";
import { curlScript, expect, live, resourceUrl, row, shell, test } from "./fixtures.ts";

test("a resource with timeouts stands out from one that is only busy", async ({ page, worker, home }) => {
  for (const name of ["busy", "failing"]) {
    await worker.put(name, slots(1));
    await worker.acquire(name);
  }
  await worker.acquire("busy");
  await worker.acquire("failing", { wait_ms: 50 });
  await page.goto(home);

  await expect(page.locator("[data-resource] a")).toHaveText(["failing", "busy"]);
  await expect(row(page, "failing").locator(".dot")).toHaveClass(/state-failing/);
  await expect(row(page, "busy").locator(".dot")).toHaveClass(/state-waiting/);
  await expect(row(page, "busy").locator('[data-figure="wait"]')).toHaveText(/\d m?s$/);
  const legend = page.getByRole("list", { name: "Status colors" });
  await expect(legend.locator("li:has(.state-failing)")).toContainText("Timeouts");
});

test("events from before the page opened are listed, with the time of the version", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("q", slots(1));
  await worker.put("q", slots(2));
  await worker.release((await worker.acquire("q")).id);
  // Push those events beyond the first step of the search.
  await worker.put("noise", perMinute("rpm", 1_000));
  for (let i = 0; i < 260; i++) await worker.acquire("noise");

  await page.goto(resourceUrl(home, "q"));
  const kinds = page.getByRole("region", { name: "Decisions", exact: true }).locator(".tone");
  await expect(kinds).toContainText(["released", "granted", "limit changed"]);
  await expect(page.locator(".facts")).toHaveText(/version \d+, since .*\d\d:\d\d:\d\d$/);
});

test("the wait chart leaves a gap without grants, and shows p99 where it equals p50", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("q", slots(1));
  await worker.acquire("q");
  // Real waits would take a minute, so they are written into the node's response.
  await page.route(/\/v1\/stats\?/, async (route) => {
    // Each poll gets the whole range, because an update would replace these waits.
    const url = route
      .request()
      .url()
      .replace(/&after_ms=\d+/, "");
    const stats = (await (await route.fetch({ url })).json()) as StatsRange;
    const series = stats.resources.q;
    if (series) {
      const { length } = series.queue_depth;
      const waits = series.queue_depth.map((_, i) => (i < length * 0.3 || i > length * 0.8 ? 5_000 : null));
      Object.assign(series, { wait_p50_ms: waits, wait_p99_ms: waits });
    }
    await route.fulfill({ json: { ...stats, since_ms: 0 } });
  });
  await page.emulateMedia({ colorScheme: "light" });
  await page.goto(resourceUrl(home, "q"));

  const canvas = page.getByRole("group", { name: "Wait" }).locator("canvas");
  const colorsAt = (share: number) =>
    canvas.evaluate((element: HTMLCanvasElement, share) => {
      const x = Math.round(element.width * share);
      const column = new OffscreenCanvas(1, element.height).getContext("2d");
      column?.drawImage(element, -x, 0);
      const pixels = column?.getImageData(0, 0, 1, element.height).data ?? [];
      const found = new Set<string>();
      for (let i = 0; i < pixels.length; i += 4) {
        const [red = 0, green = 0, blue = 0, alpha = 0] = pixels.slice(i, i + 4);
        if (alpha > 50 && blue - green > 80) found.add(red > 120 ? "violet" : "blue");
      }
      return [...found].sort();
    }, share);
  await expect.poll(() => colorsAt(0.25)).toEqual(["blue", "violet"]);
  expect(await colorsAt(0.55)).toEqual([]);
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("a long queue shows many waiters, beside wide charts", async ({ page, worker, home }) => {
  await worker.put("q", slots(1));
  await Promise.all(Array.from({ length: 31 }, () => worker.acquire("q", { metadata: { job: "ingest" } })));
  await page.goto(resourceUrl(home, "q"));

  const box = page.getByRole("region", { name: "Waiting leases" });
  await box.scrollIntoViewIfNeeded();
  await expect(box.locator("[data-lease]").nth(14)).toBeInViewport({ ratio: 1 });
  await expect(page.getByRole("columnheader", { name: "Fencing token" })).toBeAttached();
  expect((await page.locator(".chart canvas").first().boundingBox())?.width).toBeGreaterThan(350);
});

test("at 390 px the end of a long name stays visible", async ({ page, worker, home }) => {
  const name = "azure/production-eastus2/deployments/customer-support/gpt-4o-mini[2]";
  await worker.put(name, slots(1));
  await page.setViewportSize({ width: 390, height: 844 });
  await page.goto(home);
  await live(page);

  const link = row(page, name).getByRole("link");
  const box = await link.boundingBox();
  const text = await link.locator("bdi").boundingBox();
  if (!box || !text) throw new Error("the name is not shown");
  expect(text.x).toBeLessThan(box.x);
  expect(text.x + text.width).toBeLessThanOrEqual(box.x + box.width + 1);
});

test("the window, cost, algorithm and maximum wait can be changed", async ({ page, worker, home }) => {
  const bucket = {
    kind: "rate",
    algorithm: "token_bucket",
    quota: 60,
    window_ms: 60_000,
    burst: 5,
    overdraft: true,
  };
  await worker.put("q", { rpm: bucket });
  await page.goto(resourceUrl(home, "q"));
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("Algorithm").selectOption("Sliding window");
  await page.getByLabel("Quota").fill("2,000");
  await page.getByLabel("Window", { exact: true }).fill("1h30m");
  await page.getByLabel("Cost").fill("one");
  await page.getByLabel("Maximum wait").fill("1,5 s");
  await expect(page.getByLabel("Maximum wait")).toHaveAccessibleDescription(/Enter a duration/);
  await expect(page.getByRole("button", { name: "Apply" })).toBeDisabled();

  await page.getByLabel("Maximum wait").fill("2 min 5 s");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator(".done")).toContainText(/Version \d+ took effect/);
  expect(await worker.get("/v1/resources/q")).toMatchObject({
    limits: { rpm: { algorithm: "sliding_window", quota: 2_000, window_ms: 5_400_000, cost: "one" } },
    queue: { max_wait_ms: 125_000 },
  });
});

test("the curl snippet keeps waiting after a 202", async ({ page, worker, home }) => {
  await worker.put("q", slots(1));
  const first = await worker.acquire("q");
  await page.goto(resourceUrl(home, "q"));
  const snippet = await curlScript(page);
  // A short long poll, so that the first response is a 202. The second request frees the slot first.
  const script = `
    curl() {
      [ ! -e replies ] || command curl -s -o release.json --json {} ${worker.url}/v1/leases/${first.id}/release
      command curl "$@" | tee -a replies
    }
    ${snippet.replace('"wait_ms"', '"hold_ms":0,"wait_ms"')}
    grep -o ' 20[02]' replies | xargs`;
  expect(await shell(script)).toBe("granted\n202 200 200\n");
  expect(await worker.get("/v1/resources/q/stats")).toMatchObject({ held: 0, queue_depth: 0 });
});
