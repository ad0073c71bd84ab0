// Losing a key is the same as signing out.

import type { Page } from "@playwright/test";
import { violations } from "./axe.ts";
import { slots, Worker } from "./client.ts";
import { test as base, button, expect, live, resourceUrl } from "./fixtures.ts";
import { devNode, type Node } from "./node.ts";
import { seedModels, spend } from "./tenants.ts";

const test = base.extend<{ secured: { site: string; admin: Worker } }>({
  // biome-ignore lint/correctness/noEmptyPattern: the runner reads the names of the fixtures from here.
  secured: async ({}, use) => {
    const cluster = await devNode(["--auth"]);
    const [node] = cluster.nodes as [Node];
    await use({ site: cluster.page(node), admin: new Worker(node.url, (await node.says(/rq_[\w-]+/))[0]) });
    await cluster.end();
  },
});

const field = (page: Page) => page.getByRole("textbox", { name: "Key" });

/** Inserts the text as a paste does, after whatever the field has. */
async function paste(page: Page, text: string): Promise<void> {
  await field(page).press("End");
  await page.keyboard.insertText(text);
  await page.keyboard.press("Enter");
}

for (const [hash, secret, tag] of [
  ["usage", "acme", []],
  ["cluster", "127.0.0.1", []],
  ["", "/a", ["@nightly"]],
  ["r/tenant:acme", "6.50 left", ["@nightly"]],
  ["t/tenants", "tenant:acme", ["@nightly"]],
] as const) {
  test(`a revoked key leaves nothing of #/${hash} behind`, { tag: [...tag] }, async ({
    page,
    secured: { site, admin },
  }) => {
    await spend(admin, `${await seedModels(admin)}a`, "acme");
    const key = await admin.createKey("read", "*");
    await page.goto(`${site}/#/${hash}`);
    await paste(page, key);
    await expect(page.locator("main")).toContainText(secret);

    const headers = { authorization: `Bearer ${key}` };
    const { id } = await (await page.request.get(`${admin.url}/v1/keys/self`, { headers })).json();
    await Promise.all([page.waitForEvent("load"), admin.revokeKey(id)]);
    await expect(page.getByRole("dialog")).toContainText("You were signed out");
    await expect(field(page)).toHaveValue("");
    await button(page, "Not now").click();
    expect(await page.evaluate(() => JSON.stringify(sessionStorage))).toBe("{}");
    for (const view of ["Overview", "Templates", "Usage", "Cluster", "New"]) {
      await page.getByRole("link", { name: view, exact: true }).click();
      await expect(page.locator("main")).toHaveText(/^Signed out.*an API keyEnter a key$/);
    }
    await expect(page.locator(".cluster-name, .key, .badge, .banner")).toHaveCount(0);
  });
}

test("a pasted key replaces a rejected one, and is trimmed", async ({ page, secured: { site, admin } }) => {
  await page.goto(site);
  await paste(page, "rq_wrong");
  await expect(page.getByRole("dialog")).toContainText("The key was not accepted.");
  await expect(field(page)).toHaveValue("");
  await paste(page, "“rq_quoted”");
  await expect(page.getByRole("alert")).toContainText("This is not a key");
  await field(page).clear();
  await paste(page, ` ${admin.apiKey}\u200b `);
  await live(page);
  await page.reload();
  await live(page);

  await page.setViewportSize({ width: 320, height: 640 });
  for (const link of await page.getByRole("navigation", { name: "Views" }).getByRole("link").all())
    await expect(link).toBeInViewport({ ratio: 1 });
});

test("a key is told what it may not read", async ({ page, secured: { site, admin } }) => {
  await admin.put("other", slots(1));
  await page.goto(`${site}/#/cluster`);
  await paste(page, await admin.createKey("acquire", "*"));
  await expect(page.locator("main")).toContainText("This API key may not read anything");
  await expect(page.locator("[data-node], .badge, .banner")).toHaveCount(0);
  expect(await violations(page)).toEqual([]);

  await button(page, "Use another key").click();
  await paste(page, await admin.createKey("read", "team/*"));
  for (const [view, others] of [
    ["Overview", "resources"],
    ["Templates", "templates"],
  ] as const) {
    await page.getByRole("link", { name: view, exact: true }).click();
    await expect(page.locator("main")).toContainText(
      `can read only team/*. Other ${others} are not included`,
    );
  }
  await page.goto(resourceUrl(site, "other"));
  await expect(page.getByRole("alert").first()).toContainText("Your API key may not read this.");
});
