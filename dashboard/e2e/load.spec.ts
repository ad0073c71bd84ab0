// Ten thousand resources and a thousand events a second, and what an open page costs its node: `LOAD=1 ./e2e.sh load`. It
// takes a few minutes, a release build and a machine that does nothing else; so it is left out otherwise.

import { type ChildProcess, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import type { Browser, Page } from "@playwright/test";
import type { StatsRange } from "../src/api/types.ts";
import { slots, Worker } from "./client.ts";
import { expect, live, test } from "./fixtures.ts";
import { type Cluster, Node, oneNode } from "./node.ts";

const RESOURCES = Number(process.env.RESOURCES ?? 10_000);
const EVENTS_PER_S = Number(process.env.EVENTS_PER_S ?? 1_000);
/** Programs that call, each a resource of its own. */
const CALLERS = 4;
const ROUNDS = Number(process.env.ROUNDS ?? 9);
const ROUND_MS = 5_000;
const FRAME_MS = 50;
const HEAP_MB = 150;

/** How much less a node may do while somebody looks at it. */
const COST_MOST = 0.05;

const nameOf = (i: number) => `team-${i % 40}/service-${String(i).padStart(5, "0")}`;

/** Runs `job` for 0 to `n` - 1, so many at once. */
async function inParallel(n: number, width: number, job: (i: number) => Promise<void>): Promise<void> {
  let next = 0;
  const lane = async () => {
    while (next < n) await job(next++);
  };
  await Promise.all(Array.from({ length: width }, lane));
}

interface TraceEvent {
  name: string;
  ph: string;
  pid: number;
  tid: number;
  tdur?: number;
  args?: { name?: string };
}

/** CPU time in ms of the longest tasks of the page's main thread while something is done. */
async function longestTasks(browser: Browser, page: Page, work: () => Promise<void>): Promise<number[]> {
  await browser.startTracing(page, {
    categories: ["toplevel", "devtools.timeline"],
  });
  await work();
  const { traceEvents } = JSON.parse((await browser.stopTracing()).toString()) as {
    traceEvents: TraceEvent[];
  };
  const painting = new Set(
    traceEvents.filter((event) => event.name === "FireAnimationFrame").map((event) => event.pid),
  );
  const main = traceEvents.find(
    (event) =>
      event.name === "thread_name" && event.args?.name === "CrRendererMain" && painting.has(event.pid),
  );
  return traceEvents
    .filter((event) => event.ph === "X" && event.pid === main?.pid && event.tid === main.tid)
    .filter((event) => event.name.endsWith("RunTask"))
    .map((event) => (event.tdur ?? 0) / 1_000)
    .sort((a, b) => b - a)
    .slice(0, 5);
}

async function heapMb(page: Page): Promise<number> {
  const session = await page.context().newCDPSession(page);
  await session.send("HeapProfiler.collectGarbage");
  const { usedSize } = (await session.send("Runtime.getHeapUsage")) as { usedSize: number };
  return usedSize / 1e6;
}

/** Callers in a process of their own, which is to be ended. */
function startCallers(url: string): ChildProcess {
  const callers = spawn(process.execPath, ["e2e/callers.mjs"], { stdio: ["pipe", "inherit", "inherit"] });
  const names = Array.from({ length: RESOURCES }, (_, i) => nameOf(i));
  callers.stdin.end(JSON.stringify({ url, names, perSecond: EVENTS_PER_S / 3 }));
  return callers;
}

/** Grants, rejections and expiries a second, as the node has counted them. Places in the queue come on top. */
async function eventsPerSecond(node: Node): Promise<number> {
  const stats = (await (await fetch(`${node.url}/v1/stats?range=1m&limit=1`)).json()) as StatsRange;
  const { granted, rejected, expired } = stats.total;
  const sum = (column: (number | null)[]) => column.slice(-10).reduce((all: number, n) => all + (n ?? 0), 0);
  return (sum(granted) + sum(rejected) + sum(expired)) / 10;
}

test.describe("under load", () => {
  // One after the other: each wants the machine for itself.
  test.describe.configure({ mode: "default" });
  test.skip(!process.env.LOAD, "LOAD=1 runs it");
  let cluster: Cluster;
  test.beforeEach(async () => {
    test.setTimeout(900_000);
    cluster = await oneNode();
  });
  test.afterEach(() => cluster?.end());

  test("many resources and events stay smooth", async ({ browser, page }) => {
    const [node] = cluster.nodes as [Node];
    const worker = new Worker(node.url);
    await inParallel(RESOURCES, 64, (i) => worker.put(nameOf(i), slots(1 + (i % 3))));
    const callers = startCallers(node.url);
    try {
      await page.goto(cluster.page(node));
      await live(page);
      await expect(page.locator('[data-total="resources"]')).toHaveText(RESOURCES.toLocaleString("en"), {
        timeout: 30_000,
      });
      const watched = await longestTasks(browser, page, () => page.waitForTimeout(10_000));
      const events = await eventsPerSecond(node);
      const scrolled = await longestTasks(browser, page, async () => {
        for (let i = 0; i < 60; i++) {
          await page.mouse.wheel(0, 900);
          await page.waitForTimeout(50);
        }
      });
      const heap = await heapMb(page);
      const said = (tasks: number[]) => tasks.map((ms) => ms.toFixed(1)).join(" ");
      process.stdout.write(
        `load: over ${events.toFixed(0)} events/s; longest tasks, ms of CPU: watching ${said(watched)}, ` +
          `scrolling ${said(scrolled)}; heap ${heap.toFixed(1)} MB\n`,
      );
      expect(watched[0]).toBeLessThan(FRAME_MS);
      expect(scrolled[0]).toBeLessThan(FRAME_MS);
      expect(heap).toBeLessThan(HEAP_MB);
    } finally {
      callers.kill();
    }
  });

  test("an open page costs its node little", async ({ page }) => {
    const [node] = cluster.nodes as [Node];
    const worker = new Worker(node.url);
    await inParallel(RESOURCES, 64, (i) => worker.put(nameOf(i), slots(3)));
    const open: Round[] = [];
    const closed: Round[] = [];
    // One after the other, so that both see the same machine.
    for (let round = 0; round < ROUNDS; round++) {
      await page.goto("about:blank");
      await page.waitForTimeout(1_000);
      closed.push(await measure(node));
      await page.goto(cluster.page(node));
      await live(page);
      // A visit begins with a list and the last minute; what is asked is what it costs to look on.
      await page.waitForTimeout(3_000);
      open.push(await measure(node));
    }

    const [before, after] = [medians(closed), medians(open)];
    // Each round with its neighbour: the machine may be faster or slower a minute later.
    const cost = median(open.map((round, i) => 1 - (closed[i]?.cpuMs ?? 0) / round.cpuMs));
    process.stdout.write(
      `page closed: ${before.perSecond.toFixed(0)} events/s, ${before.cpuMs.toFixed(3)} ms of CPU each; ` +
        `open: ${after.perSecond.toFixed(0)} events/s, ${after.cpuMs.toFixed(3)} ms; ${(cost * 100).toFixed(1)} % less for callers\n`,
    );
    const kept = Math.min(before.perSecond, after.perSecond) / EVENTS_PER_S;
    expect(kept, "the machine is too busy to tell").toBeGreaterThan(0.9);
    expect(cost).toBeLessThan(COST_MOST);
  });
});

interface Round {
  perSecond: number;
  /** What the node spends on an event. */
  cpuMs: number;
}

/** CPU time of a process so far: user and system, in ticks of 10 ms. */
function cpuMsOf(pid: number): number {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1]?.split(" ") ?? [];
  return (Number(fields[11]) + Number(fields[12])) * 10;
}

/**
 * Callers that do the same, whether somebody looks or not: browser and callers share the machine with the node, so how much
 * they could do would say more about them. Each of their calls acquires and releases, which is two events.
 */
async function measure(node: Node): Promise<Round> {
  const pid = node.process.pid ?? 0;
  const before = cpuMsOf(pid);
  const rate = EVENTS_PER_S / 2 / CALLERS;
  const flags = `--call release --rate ${rate} --connections 4 --warm-up 0s --time ${ROUND_MS}ms --json`;
  const callers = Array.from(
    { length: CALLERS },
    () => new Node(["bench", "load", ...flags.split(" "), "--url", node.url]),
  );
  await Promise.all(callers.map((caller) => new Promise((done) => caller.process.once("close", done))));
  const reports = callers.map(
    (caller) => JSON.parse(caller.output) as { calls: number; calls_per_s: number },
  );
  const sum = (of: (report: (typeof reports)[number]) => number) =>
    2 * reports.reduce((all, each) => all + of(each), 0);
  return {
    perSecond: sum((report) => report.calls_per_s),
    cpuMs: (cpuMsOf(pid) - before) / sum((report) => report.calls),
  };
}

const median = (values: number[]) => values.sort((a, b) => a - b)[Math.floor(values.length / 2)] ?? 0;

function medians(rounds: Round[]): Round {
  return {
    perSecond: median(rounds.map((round) => round.perSecond)),
    cpuMs: median(rounds.map((round) => round.cpuMs)),
  };
}
