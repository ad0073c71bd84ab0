// Bounds on a page's reaction time. They count the page's own clock, so a busy machine cannot exceed them.
//
// A test calls `page.clock.install()` before it opens a page. All pages of a context share that clock.

import { setTimeout as sleep } from "node:timers/promises";
import { expect, type Page } from "@playwright/test";
import { PAINT_MS } from "../src/live/ticker.ts";

export async function pauseClock(page: Page): Promise<void> {
  // This fails if the time has passed meanwhile. The clock has stopped even then, so a retry succeeds.
  await expect(async () => page.clock.pauseAt((await page.evaluate(() => Date.now())) + 100)).toPass();
}

/** Awaits an assertion, and stops the page's clock after `ms`. A timer that is due later cannot satisfy it. */
export async function within(page: Page, ms: number, check: () => Promise<unknown>): Promise<void> {
  const assertion = check();
  let isSettled = false;
  void Promise.allSettled([assertion]).then(() => {
    isSettled = true;
  });
  await pauseClock(page);
  // The page's clock is never faster than the node's.
  for (let left = ms; left > 0 && !isSettled; left -= PAINT_MS) {
    await Promise.all([page.clock.fastForward(PAINT_MS), sleep(PAINT_MS)]);
  }
  await assertion;
  await page.clock.resume();
}
