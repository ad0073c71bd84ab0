// Takes timeouts.png, of a resource whose slots two slow jobs hold for a while.

import { resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { slots } from "../e2e/client.ts";
import { button, expect, resourceUrl, test } from "../e2e/fixtures.ts";

const REQUESTS = 440;
const INTERVAL_MS = 250;
const SLOW_REQUESTS = [140, 141];

test.use({ viewport: { width: 1280, height: 900 }, colorScheme: "light" });

test("timeouts", async ({ page, worker, home }) => {
  await worker.put("export", slots(2));
  const request = async (holdMs: number) => {
    const lease = await worker
      .turn("export", { wait_ms: 12_000 }, AbortSignal.timeout(20_000))
      .catch(() => null);
    if (!lease) return;
    await sleep(holdMs);
    await worker.release(lease.id);
  };
  await Promise.all(
    Array.from({ length: REQUESTS }, (_, i) =>
      sleep(i * INTERVAL_MS).then(() => request(SLOW_REQUESTS.includes(i) ? 35_000 : 200)),
    ),
  );

  await page.goto(`${resourceUrl(home, "export")}?range=15m`);
  await button(page, "Zoom to the timeouts").click();
  await expect(button(page, "Zoom to the timeouts")).toBeHidden();
  await page.mouse.move(0, 0);
  const path = resolve(import.meta.dirname, "../../docs/images/timeouts.png");
  const box = await page.getByRole("region", { name: "History" }).boundingBox();
  // The heading and the first two rows of charts.
  const clip = { x: 0, y: (box?.y ?? 0) - 12, width: 1280, height: 606 };
  await page.screenshot({ path, clip, animations: "disabled" });
});
