// The results and warnings of writes, and the removal of what the dashboard can add.

import { violations } from "./axe.ts";
import { perMinute, slots } from "./client.ts";
import { meetConflict } from "./editor.ts";
import { button, expect, live, resourceUrl, row, test } from "./fixtures.ts";
import { MODEL_LIMITS, MODEL_SETTINGS, seedModels, spend, spendPerMonth } from "./tenants.ts";

test("a write shows the server's warnings, until another page opens", async ({ page, worker, home }) => {
  await worker.put("llm", slots(1), { budgets: ["missing"] });
  await page.goto(resourceUrl(home, "llm"));
  await button(page, "Edit").click();
  await page.getByLabel("At once").fill("2");
  await button(page, "Apply").click();
  await expect(page.locator(".done")).toHaveText(/Version \d+ took effect.*Warning: .*missing/);
  await page.getByRole("link", { name: "Cluster" }).click();
  await expect(page.locator(".done")).toHaveCount(0);
});

test("a created resource can be deleted, with buttons that are readable under the pointer", async ({
  page,
  worker,
  home,
}) => {
  const hoverAndClick = async (name: string) => {
    await button(page, name).hover();
    expect(await violations(page, "color-contrast")).toEqual([]);
    await button(page, name).click();
  };
  await page.goto(`${home}/#/new`);
  await page.getByText("Such as 20 a minute").click();
  await page.getByLabel("Name", { exact: true }).fill("typo");
  await page.getByLabel("Window", { exact: true }).fill("0");
  await button(page, "Create").click();
  await expect(page.getByRole("alert")).toBeInViewport();
  await expect(page.getByLabel("Window", { exact: true })).toHaveAccessibleDescription(
    "The minimum is 1 ms.",
  );
  await page.getByLabel("Window", { exact: true }).fill("90 s");
  await hoverAndClick("Create");
  await button(page, "Delete").click();
  expect(await worker.get("/v1/resources/typo")).toMatchObject({ limits: { rate: { window_ms: 90_000 } } });
  await hoverAndClick("Delete the resource");
  await expect(page.locator(".done")).toContainText("typo was deleted");
  await expect(page.getByText("No resources yet")).toBeVisible();
});

test("a budget's lane settings can be removed, but not added, also in its template", async ({
  page,
  worker,
  home,
}) => {
  const lanes = { a: { weight: 5 } };
  await worker.put("team", perMinute("rpm", 5, "one"), { lanes });
  await worker.putTemplate("users", "user:*", perMinute("rpm", 5, "one"), { lanes });
  await worker.put("llm", slots(1), { budgets: ["team", "user:{metadata.id=default}"] });
  await page.goto(resourceUrl(home, "team"));
  await expect(page.getByText("cannot be a budget until you remove its lane settings")).toBeVisible();
  await expect(worker.acquire("llm")).rejects.toThrow("cannot be a budget");
  for (const hash of ["r/team", "t/users"]) {
    await page.goto(`${home}/#/${hash}`);
    await button(page, "Remove the lane a").click();
    await button(page, "Apply").click();
    await expect(page.locator("[data-lane]")).toHaveCount(0);
    await expect(page.getByText("may wait")).toHaveCount(0);
    await expect(page.getByRole("button", { name: /lane/ })).toHaveCount(0);
  }
  await page.goto(resourceUrl(home, "team"));
  await expect(button(page, "Delete")).toHaveAccessibleDescription(/This is a budget of llm/);
  await expect(button(page, "Delete")).toBeDisabled();
  expect((await worker.acquire("llm")).state).toBe("held");
  await page.goto(resourceUrl(home, "user:default"));
  await expect(page.getByText("usage is not recorded by metadata")).toBeVisible();
});

test("the spend is kept if another operator removes an override first", async ({ page, worker, home }) => {
  const models = await seedModels(worker);
  await worker.put("tenant:acme", spendPerMonth(50));
  await spend(worker, `${models}a`, "acme");
  await page.goto(resourceUrl(home, "tenant:acme"));
  await page.route("**/v1/resources/tenant%3Aacme", async (route) => {
    if (route.request().method() === "DELETE")
      await fetch(`${worker.url}/v1/resources/tenant:acme`, { method: "DELETE" });
    await route.continue();
  });
  const deleted = page.waitForResponse((response) => response.request().method() === "DELETE");
  await button(page, "Return to the template").click();
  await button(page, "Remove the override").click();
  expect((await deleted).status()).toBe(412);
  await expect(page.getByTestId("blocks")).toContainText("6.50 left, with a cap of 10.00");
});

test("a plan matches no name, and its change reaches a member's page", async ({ page, worker, home }) => {
  await spend(worker, `${await seedModels(worker)}a`, "acme");
  await worker.putTemplate("pro", undefined, spendPerMonth(50));
  const join = { method: "PATCH", headers: { "content-type": "application/json" }, body: '{"plan":"pro"}' };
  expect((await fetch(`${worker.url}/v1/resources/tenant:acme`, join)).ok).toBe(true);

  await page.goto(home);
  await expect(row(page, "tenant:acme")).toBeVisible();
  await page.goto(resourceUrl(home, "pro"));
  await expect(page.getByText("Resource not found")).toBeVisible();
  await page.goto(`${home}/#/templates`);
  await expect(page.locator('[data-template="pro"]')).toContainText("members of this plan");

  await page.goto(resourceUrl(home, "tenant:acme"));
  await expect(page.getByTestId("blocks")).toContainText("46.50 left, with a cap of 50.00");
  await worker.putTemplate("pro", undefined, spendPerMonth(60));
  await expect(page.getByTestId("blocks")).toContainText("56.50 left, with a cap of 60.00");
  await page.locator(".facts").getByRole("link", { name: "pro" }).click();
  await expect(page.locator(".facts")).toContainText("a plan with 1 member");
  await expect(page.getByRole("region", { name: "Fullest instances" })).toContainText("tenant:acme");
});

test("an override returns only to the template that the dialog shows", async ({ page, worker, home }) => {
  await spend(worker, `${await seedModels(worker)}a`, "acme");
  await worker.put("tenant:acme", spendPerMonth(50));
  await page.goto(resourceUrl(home, "tenant:acme"));
  await button(page, "Return to the template").click();
  await expect(page.locator(".preview")).toContainText("→ 10.00 a month");
  await worker.putTemplate("tenants", "tenant:*", spendPerMonth(2));
  await button(page, "Remove the override").click();
  await expect(page.getByRole("dialog")).toContainText(/→ 2.00 a month.*changed in the meantime/);
  await button(page, "Remove the override").click();
  await expect(page.getByTestId("blocks")).toContainText("1.50 over, with a cap of 2.00");
});

test("a tenant without an instance can be found, and get a higher cap", async ({ page, worker, home }) => {
  const copies = { placement: "global", regional_copies: true };
  await worker.putTemplate("tenants", "tenant:*", spendPerMonth(1), copies);
  await worker.put("llm", MODEL_LIMITS, MODEL_SETTINGS);
  await page.goto(home);
  await page.getByRole("searchbox").fill("new|1");
  const link = page.getByRole("link", { name: "tenant:new|1" });
  await link.waitFor();
  expect(await violations(page, "aria-required-children")).toEqual([]);
  await link.click();
  await button(page, "Edit").click();
  await expect(page.getByText("Connecting")).toHaveCount(0);
  await expect(page.getByRole("dialog").locator("label")).toHaveText([
    "Quota",
    "Period",
    "Time zone",
    "Limit name",
  ]);
  await page.getByLabel("Quota").fill("50");
  await worker.putTemplate("tenants", "tenant:*", spendPerMonth(2), copies);
  await meetConflict(page);
  await expect(page.locator(".preview")).toContainText(/: 2.00 a month.* → 50.00/);
  await button(page, "Apply").click();
  await expect(page.locator(".facts")).toContainText(/regional copies.*overrides tenants/);
  await live(page);
  await spend(worker, "llm", "new%7C1");
  await expect(page.getByTestId("blocks")).toContainText("46.50 left, with a cap of 50.00");
});

test("a tenant without an instance can be paused", async ({ page, worker, home }) => {
  const model = `${await seedModels(worker)}a`;
  await spend(worker, model, "newer");
  await page.goto(`${home}/#/t/tenants`);
  await page.getByRole("searchbox").fill("new");
  await page.getByRole("link", { name: "tenant:new", exact: true }).click();
  await button(page, "Pause").click();
  await button(page, "Pause the budget").click();
  await expect(button(page, "Resume")).toBeVisible();
  await expect(spend(worker, model, "new")).rejects.toThrow("paused");
});

test("a missing name is not offered for creation while the templates cannot be read", async ({
  page,
  home,
}) => {
  await page.route(/\/v1\/templates\?/, (route) => route.abort());
  await page.goto(resourceUrl(home, "tenant:new"));
  await expect(page.getByRole("alert")).toContainText("the templates could not be read");
  await expect(page.getByRole("link", { name: "Create one" })).toHaveCount(0);
});

test("a possible budget gets no unsafe control while other resources cannot be read", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("team", perMinute("rpm", 5, "one"));
  await page.route(/\/v1\/resources\?/, (route) => route.abort());
  await page.goto(resourceUrl(home, "team"));
  await button(page, "Edit").click();
  await expect(page.getByRole("dialog")).toContainText("may use this one as a budget");
  await expect(page.getByRole("dialog").locator("label")).toHaveText(["Quota", "Window", "Limit name"]);
  await expect(page.locator(".head-actions > button:enabled")).toHaveText(["Pause", "Edit"]);
  await worker.acquire("team");
  await expect(page.getByLabel("Grants")).toBeVisible();
});

test("a rate with a price per request charges its budget for an ordinary acquire", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("maps-budget", spendPerMonth(1));
  await page.goto(`${home}/#/new`);
  await page.getByText("Such as 20 a minute").click();
  await page.getByLabel("Name", { exact: true }).fill("maps");
  await page.getByLabel("Price per million requests").fill("5000");
  await page.getByLabel("Budgets to charge").fill("maps-budget");
  await button(page, "Create").click();
  await expect(page.locator(".done")).toContainText("maps was created");
  expect(await worker.acquire("maps")).toMatchObject({ state: "held", spend: 5_000 });
});
