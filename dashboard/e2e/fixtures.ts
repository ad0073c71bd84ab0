// A node, a worker, and a page whose console is watched.

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { test as base, expect, type Page } from "@playwright/test";
import { Worker } from "./client.ts";
import { type Cluster, DEADLINE_MS, devNode } from "./node.ts";

interface Shared {
  /** One node for all tests of a process, one after the other: a start takes longer than most of them. */
  cluster: Cluster;
}

interface Fixtures {
  worker: Worker;
  home: string;
  complaints: string[];
}

/** What a browser says of a node that is down for a moment is no mistake of the page. */
const EXPECTED = /net::ERR_|Failed to load resource/;

export function watch(page: Page, complaints: string[]): void {
  page.on("console", (message) => {
    const bad = message.type() === "error" || message.type() === "warning";
    if (bad && !EXPECTED.test(message.text())) complaints.push(message.text());
  });
  page.on("pageerror", (error) => complaints.push(String(error)));
}

export const test = base.extend<Fixtures, Shared>({
  cluster: [
    // biome-ignore lint/correctness/noEmptyPattern: the runner reads the names of the fixtures from here.
    async ({}, use) => {
      const cluster = await devNode();
      await use(cluster);
      await cluster.end();
    },
    { scope: "worker" },
  ],
  worker: async ({ cluster }, use) => {
    const worker = new Worker(cluster.nodes[0]?.url ?? "");
    await use(worker);
    await worker.deleteAll();
  },
  home: async ({ cluster, worker: _clean }, use) => {
    const [node] = cluster.nodes;
    await use(node ? cluster.page(node) : "");
  },
  complaints: [
    async ({ page }, use) => {
      const complaints: string[] = [];
      watch(page, complaints);
      await use(complaints);
      // Also what breaks the content security policy is said there.
      expect(complaints).toEqual([]);
    },
    { auto: true },
  ],
});

export { expect };

export function resourceUrl(home: string, name: string): string {
  return `${home}/#/r/${encodeURIComponent(name)}`;
}

export async function live(page: Page): Promise<void> {
  await expect(page.locator(".badge")).toHaveClass(/link-live/);
}

/** Runs a script in the test's output directory, and returns what it printed. */
export async function shell(script: string): Promise<string> {
  const args = ["-c", `mkdir -p "$0" && cd "$0"\n${script}`, test.info().outputPath()];
  return (await promisify(execFile)("bash", args, { timeout: DEADLINE_MS })).stdout;
}

export function row(page: Page, name: string) {
  return page.locator(`[data-resource="${name}"]`);
}

export function cell(page: Page, name: string, figure: string) {
  return row(page, name).locator(`[data-figure="${figure}"]`);
}

export function button(page: Page, name: string) {
  return page.getByRole("button", { name, exact: true });
}

/** Returns the text of a code snippet. */
export async function snippet(page: Page, label: string): Promise<string> {
  const figure = page.locator(".code", { has: button(page, `Copy ${label}`) });
  return (await figure.locator("pre").textContent()) ?? "";
}

/** Returns the curl code of a resource's page, after its environment. */
export async function curlScript(page: Page): Promise<string> {
  await page.getByText("A shell script with curl").click();
  return `${await snippet(page, "Environment")}\n${await snippet(page, "curl")}`;
}
