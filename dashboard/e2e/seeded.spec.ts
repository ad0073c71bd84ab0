// A page that has stayed open under random traffic, filters and edits equals a fresh one.
//
// SEED selects the random choices. The timing still differs from run to run.

import type { Page } from "@playwright/test";
import type { ResourceStats } from "../src/api/types.ts";
import { slots, Worker } from "./client.ts";
import { within } from "./clock.ts";
import { expect, live, test } from "./fixtures.ts";
import { type Node, startCluster } from "./node.ts";

const SEED = Number(process.env.SEED ?? 1);
const REGIONS = ["eu", "us", "ap"];
const RESOURCES = 2_000;
const CLIENTS = 8;
const ROUNDS = 3;
/** The requests of one client in a round, which take at least 6 s. */
const STEPS = 150;
/** Leases and usage outlast the test, so that no queue changes once the traffic has stopped. */
const LONG_MS = 600_000;

const perHour = (quota: number) => ({ rph: { kind: "rate", quota, window_ms: 3_600_000 } });

/** Returns a function that picks one of some items, from a linear congruential sequence. */
function picker(seed: number): <T>(items: readonly T[]) => T {
  let state = seed;
  return <T>(items: readonly T[]) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return items[Math.floor((state / 2 ** 32) * items.length)] as T;
  };
}

interface Selection {
  text: string;
  region: string;
  state: string;
  order: string;
}

async function select(page: Page, { text, region, state, order }: Selection): Promise<void> {
  await page.getByRole("searchbox").fill(text);
  await page.locator(".segments").getByText(state, { exact: true }).click();
  await page.getByLabel("Order").selectOption(order);
  const chosen = page.locator('.region[aria-pressed="true"]');
  if (await chosen.count()) await chosen.click();
  if (region) await page.getByRole("button", { name: new RegExp(`^${region} `) }).click();
}

/** Reads the totals and the rows, except for the waits and the countdowns, which grow with every read. */
function shown(page: Page): Promise<{ totals: string[]; rows: string[][] }> {
  return page.evaluate(() => {
    const texts = (within: ParentNode, selector: string) =>
      [...within.querySelectorAll(selector)].map((it) => it.ariaLabel ?? it.textContent ?? "");
    return {
      totals: texts(document, '[data-total], [data-figure="shown"]'),
      rows: [...document.querySelectorAll("[data-resource]")].map((row) =>
        texts(row, 'a, .dot, [data-figure]:not([data-figure="wait"]), .meter'),
      ),
    };
  });
}

test(`2,000 resources in three regions, seed ${SEED}`, { tag: "@nightly" }, async ({ page, context }) => {
  test.slow();
  const cluster = await startCluster("e2e", REGIONS);
  try {
    const home = cluster.page(cluster.nodes[0] as Node);
    const workers = cluster.nodes.map(({ url }) => new Worker(url));
    const [first] = workers as [Worker];
    const define = (worker: Worker, i: number, quota: number) =>
      worker.put(`r${i}`, i % 2 ? slots(quota) : perHour(quota), {
        placement: REGIONS[i % REGIONS.length],
        queue: { max_wait_ms: LONG_MS },
      });

    /** A client has resources of its own, so that its requests do not depend on those of the others. */
    async function client(number: number) {
      const pick = picker(SEED * 1_000 + number);
      const own = Array.from({ length: RESOURCES / CLIENTS }, (_, i) => i * CLIENTS + number);
      for (const i of own) await define(first, i, pick([1, 2, 3]));
      const [hot, deleted, leases] = [
        own.filter(() => pick([0, 0, 0, 0, 0, 0, 0, 1])),
        new Set<number>(),
        [] as string[],
      ];
      return async () => {
        const [worker, i] = [pick(workers), pick(pick([own, hot, hot]))];
        const action = deleted.delete(i) ? 0 : pick([0, 1, 2, 2, 3, 4, 4, 4, 4, 4, 4]);
        if (action === 0) return define(worker, i, pick([1, 2, 3]));
        if (action === 1) return worker.delete(`r${i}`).then(() => deleted.add(i));
        if (action === 2) return leases.length > 0 && worker.release(pick(leases));
        const call = { wait_ms: action === 3 ? pick([0, 100]) : LONG_MS, ttl_ms: LONG_MS };
        await worker.acquire(`r${i}`, call).then(
          ({ id }) => leases.push(id),
          (error) => expect(String(error)).toMatch(/limit-exceeded|wait-timeout/),
        );
      };
    }
    const steps = await Promise.all(Array.from({ length: CLIENTS }, (_, number) => client(number)));
    await page.clock.install();
    await page.goto(home);
    await expect(page.locator('[data-total="resources"]')).toHaveText("2,000");

    const pick = picker(SEED);
    const randomSelection = (): Selection => ({
      text: pick(["", "", "r1", "7"]),
      region: pick(["", "", ...REGIONS]),
      state: pick(["All", "All", "Waiting", "Full", "In use", "Idle"]),
      order: pick(["Busiest first", "Most waiting", "Most granted", "Fullest", "Name"]),
    });
    let compared = 0;
    for (let round = 0; round < ROUNDS; round++) {
      let isPrepared = () => {};
      const prepared = new Promise<void>((done) => {
        isPrepared = done;
      });
      const traffic = steps.map(async (step) => {
        for (let i = 0; i < STEPS; i++) {
          if (i === STEPS / 2) await prepared;
          await Promise.all([step(), new Promise((done) => setTimeout(done, 40))]);
        }
      });
      // The last selection stays for the second half of the traffic.
      const selections = [randomSelection(), randomSelection(), randomSelection()];
      for (const selection of selections) await select(page, selection);
      // A tab keeps its selection but no figures on another view. Preparing it must not use up the 10 s.
      const fresh = await context.newPage();
      await fresh.goto(home);
      await select(fresh, selections.at(-1) as Selection);
      await fresh.goto(`${home}/#/new`);
      isPrepared();
      await Promise.all(traffic);

      const agreed = () =>
        expect(async () => {
          const [open, loaded] = await Promise.all([shown(page), shown(fresh)]);
          expect(open).toEqual(loaded);
        }).toPass({ intervals: [100] });
      await within(page, 10_000, () => fresh.goto(`${home}/#/`).then(agreed));
      await live(page);
      await fresh.close();

      // Two pages could agree and both be wrong, so the rows are compared with their resources too.
      await expect(async () => {
        const { rows } = await shown(page);
        compared += rows.length;
        for (const [, name, depth, , held] of rows) {
          const stats = await first.get<ResourceStats>(`/v1/resources/${name}/stats`);
          expect([name, depth, held]).toEqual([name, String(stats.queue_depth), String(stats.held)]);
        }
      }).toPass();
    }
    expect(compared).toBeGreaterThan(0);
  } finally {
    await cluster.end();
  }
});
