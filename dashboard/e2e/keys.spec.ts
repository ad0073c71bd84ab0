// The API key in use: its name, the controls that it disables, and signing out.

import { violations } from "./axe.ts";
import { slots, Worker } from "./client.ts";
import { button, expect, resourceUrl, test } from "./fixtures.ts";
import { devNode, type Node } from "./node.ts";

test("a key's changes are enabled exactly where the server allows them", { tag: "@nightly" }, async ({
  page,
}) => {
  const cluster = await devNode(["--auth"]);
  try {
    const [node] = cluster.nodes as [Node];
    const home = cluster.page(node);
    const [adminKey] = await node.says(/rq_[\w-]+/);
    const admin = new Worker(node.url, adminKey);
    await admin.put("team/a", slots(1), { lanes: { batch: { weight: 2 } } });
    await admin.put("other", slots(1), { lanes: { batch: { weight: 2 } } });
    await admin.putTemplate("teams", "team/*", slots(1));
    await admin.putTemplate("users", "user:*", slots(1));
    for (const name of ["team/a", "team/a", "other", "other"]) await admin.acquire(name);
    const scopes = [{ action: "read" }, { action: "resources", resources: ["team/*", "user:a*"] }];
    const created = await page.request.post(`${node.url}/v1/keys`, {
      headers: { authorization: `Bearer ${adminKey}` },
      data: { name: "support", scopes },
    });
    const { key } = await created.json();
    const signIn = async (secret: string) => {
      await page.getByRole("textbox", { name: "Key" }).fill(secret);
      await button(page, "Use this key").click();
    };
    await page.goto(home);
    await signIn(key);
    await expect(button(page, "API key: support")).toHaveText("support");

    const changes = page.getByRole("button", {
      name: /^(Pause|Edit|Change|Delete|Return|Remove|Cancel|Revoke)/,
    });
    for (const [hash, path, count] of [
      ["r/team%2Fa", "resources/team%2Fa", 9],
      ["r/other", "resources/other", 9],
      ["t/teams", "templates/teams", 3],
      ["t/users", "templates/users", 3],
      ["r/user:ann", "resources/user:ann", 3],
      ["r/user:bob", "resources/user:bob", 3],
    ] as const) {
      await page.goto(`${home}/#/${hash}`);
      await expect(page.locator("h1")).toHaveText(decodeURIComponent(hash.slice(2)));
      await expect(changes).toHaveCount(count);
      const disabled = await changes.and(page.locator(":disabled")).count();
      const notes = await page.getByText('The key "support" may not change').count();
      const headers = { authorization: `Bearer ${key}` };
      const response = await page.request.patch(`${node.url}/v1/${path}`, { headers, data: {} });
      expect([response.status(), disabled, notes], hash).toEqual(
        response.ok() ? [200, 0, 0] : [403, count, 1],
      );
    }

    await page.goto(`${home}/#/new`);
    await page.getByLabel("Name", { exact: true }).fill("team/b");
    await expect(button(page, "Create")).toBeEnabled();
    await page.getByLabel("Budgets to charge").fill("tenant:{lane}");
    await expect(button(page, "Create")).toBeDisabled();
    await expect(page.getByText("may not change tenant:*")).toBeVisible();

    await page.goto(resourceUrl(home, "other"));
    await button(page, "API key: support").click();
    await expect(page.getByRole("dialog")).toContainText("May readall resourcesMay changeteam/*, user:a*");
    expect(await violations(page)).toEqual([]);
    await button(page, "Sign out").click();
    await expect(page.getByRole("textbox", { name: "Key" })).toBeVisible();
    expect(await page.evaluate(() => JSON.stringify(sessionStorage))).not.toContain(key);
    await expect(page.getByRole("region", { name: "Limits" })).toHaveCount(0);
    await signIn(adminKey);
    await expect(page.getByRole("button", { name: /^API key: (?!support)/ })).toBeVisible();
    await expect(button(page, "Pause")).toBeEnabled();
  } finally {
    await cluster.end();
  }
});
