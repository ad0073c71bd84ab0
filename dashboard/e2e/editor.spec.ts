// The editor of a definition: what it can change, and the losses and conflicts that it prevents.

import type { Page } from "@playwright/test";
import type { Resource, ResourceStats } from "../src/api/types.ts";
import { violations } from "./axe.ts";
import { perMinute, slots, type Worker } from "./client.ts";
import { applyEdit, limitField, meetConflict } from "./editor.ts";
import { button, expect, resourceUrl, test } from "./fixtures.ts";
import { LOAD, MODEL_LIMITS, MODEL_SETTINGS, seedModels, spend, spendPerMonth } from "./tenants.ts";

const nameField = (page: Page) => page.getByLabel("Name", { exact: true });
const preview = (page: Page) => page.locator(".preview");
const origin = (page: Page, label: string) =>
  page.locator(".field", { has: page.getByLabel(label, { exact: true }) }).locator(".origin");

async function used(worker: Worker, name: string): Promise<Record<string, number>> {
  const { limits } = await worker.get<ResourceStats>(`/v1/resources/${name}/stats`);
  return Object.fromEntries(Object.entries(limits).map(([key, { used }]) => [key, used]));
}

/** Presses a button, expects a question that names the amount, and answers it. */
async function askedAbout(
  page: Page,
  action: string,
  amount: string | RegExp,
  answer: string,
): Promise<void> {
  await button(page, action).click();
  const prompt = page.getByRole("dialog", { name: "Discard usage?" });
  await expect(prompt).toContainText(amount);
  await expect(prompt).not.toContainText("discard_usage");
  await expect(page.getByText("can no longer be cancelled")).toHaveCount(0);
  await prompt.getByRole("button", { name: answer }).click();
  if (answer === "Back") await expect(page.getByRole("alert")).toHaveText("Nothing was changed.");
}

test("a resource gets a rate and a concurrency limit, and later loses one and gains another", async ({
  page,
  worker,
  home,
}) => {
  await page.goto(`${home}/#/new`);
  await page.getByText("Such as 20 a minute").click();
  await nameField(page).fill("both ");
  await button(page, "Add a concurrency limit").click();
  await page.getByLabel("At once").fill("3");
  await expect(preview(page)).toContainText(/rate: 20 a minute.*slots: 3 at once/);
  await button(page, "Create").click();
  await button(page, "Edit").click();
  expect(await worker.get("/v1/resources/both")).toMatchObject({
    limits: { ...perMinute("rate", 20, "one"), ...slots(3) },
  });

  await button(page, "Remove the limit slots").click();
  await button(page, "Add a rate limit").click();
  await limitField(page, "rate_2", "Window").fill("1 h");
  await limitField(page, "rate_2", "Limit name").fill("hourly");
  await expect(preview(page)).toContainText(/slots: 3 at once.* → none.*hourly: none → 20 an hour/);
  await applyEdit(page);
  expect(Object.keys((await worker.get<Resource>("/v1/resources/both")).limits)).toEqual(["hourly", "rate"]);
});

test("a mistyped budget is not saved, and prices, budgets and retention can be changed", async ({
  page,
  worker,
  home,
}) => {
  await worker.putTemplate("tenants", "tenant:*", spendPerMonth(10));
  await page.goto(`${home}/#/new`);
  await nameField(page).fill("typo");
  await page.getByLabel("Budgets to charge").fill("tenants:{lane}");
  await button(page, "Create").click();
  await expect(page.getByRole("alert")).toContainText("The budget tenants:{lane} does not exist");
  await expect(button(page, "Create")).toBeEnabled();
  await worker.put("tenant:big", spendPerMonth(99));
  await page.getByLabel("Input price", { exact: true }).fill("1");
  await page.getByLabel("Budgets to charge").fill("tenant{lane}");
  await button(page, "Create").click();
  await expect(page.getByRole("alert")).toContainText("The budget tenant{lane} does not exist");
  await page.getByLabel("Input price", { exact: true }).clear();
  await expect(worker.get("/v1/resources/typo")).rejects.toThrow("resource-not-found");

  // This budget exists, so a resource without prices gets only the server's warning.
  await page.getByLabel("Budgets to charge").fill("tenant:{lane}");
  await expect(preview(page)).toContainText(/Warning: .*prices/);
  await expect(page.getByRole("alert")).toHaveCount(0);
  // A template gets none, because each model can still add its prices.
  await nameField(page).fill("paid/*");
  await expect(preview(page)).toHaveText(/^(?!.*Warning).*Budgets: tenant:\{lane\}/);
  await button(page, "Create").click();
  await expect(page.locator("h1")).toHaveText("paid");

  await worker.put("llm", MODEL_LIMITS, { ...MODEL_SETTINGS, budgets: ["tenants:{lane}"] });
  await page.goto(resourceUrl(home, "llm"));
  await button(page, "Edit").click();
  await page.getByLabel("Budgets to charge").fill("tenant:{lane}");
  await page.getByLabel("Output price").fill("20");
  await page.getByLabel("Another dimension").fill("seconds");
  await page.keyboard.press("Enter");
  await page.getByLabel("Price of seconds").fill("0.0005");
  await page.getByLabel("Days of daily usage").fill("90");
  await applyEdit(page);
  expect(await worker.get("/v1/resources/llm")).toMatchObject({ prices: { seconds: 500 }, usage_days: 90 });
  await spend(worker, "llm", "acme");
  expect(await used(worker, "tenant:acme")).toEqual({ spend_per_month: 4_500_000 });
});

test("an override shows its own fields, and returns one or all to its template", async ({
  page,
  worker,
  home,
}) => {
  await worker.putTemplate(
    "models",
    "m:*",
    { ...perMinute("rpm", 60, "one"), ...slots(2) },
    { usage_days: 7 },
  );
  await page.goto(resourceUrl(home, "m:a"));
  await button(page, "Edit").click();
  await expect(origin(page, "Quota")).toHaveText("Inherited");
  await page.getByLabel("Quota").fill("600");
  await page.getByLabel("Days of daily usage").fill("9");
  await button(page, "Remove the limit slots").click();
  await applyEdit(page);
  const own = async () => (await worker.get<Resource>("/v1/resources/m:a")).own ?? [];
  expect(await own()).toEqual(["limits.rpm.quota", "limits.slots", "usage_days"]);

  await expect(page.locator(".facts")).toContainText("overrides models");
  await button(page, "Edit").click();
  await expect(origin(page, "Quota")).toContainText("Set here");
  await expect(origin(page, "Window")).toHaveText("Inherited");
  await expect(button(page, "Inherit limits.slots")).toBeAttached();
  expect(await violations(page)).toEqual([]);
  await button(page, "Inherit limits.rpm.quota").click();
  await expect(page.getByLabel("Quota")).toHaveValue("60");
  await applyEdit(page);
  expect(await own()).toEqual(["limits.slots", "usage_days"]);

  await expect(page.locator("[data-limit]")).toContainText("60 a minute");
  await button(page, "Edit").click();
  await button(page, "Inherit all fields").click();
  await expect(preview(page)).toContainText(/slots: none → 2 at once.*Daily usage: 9 days → 7 days/);
  await applyEdit(page);
  expect(await own()).toEqual([]);
});

test("a tenant with its own cap moves to a new plan and back, with its spend", async ({
  page,
  worker,
  home,
}) => {
  await spend(worker, `${await seedModels(worker)}a`, "acme");
  await worker.put("tenant:acme", spendPerMonth(20));
  await page.goto(`${home}/#/new`);
  await page.getByText("A cap on spend, such as").click();
  await nameField(page).fill("pro");
  await page.getByLabel("Kind").selectOption("plan");
  await page.getByLabel("Quota").fill("500");
  await button(page, "Create").click();
  await expect(page.locator(".facts")).toContainText("a plan with 0 members");

  await page.goto(resourceUrl(home, "tenant:acme"));
  for (const [plan, standing] of [
    ["pro", "496.50 left"],
    ["", "6.50 left, with a cap of 10.00"],
  ] as const) {
    await button(page, "Edit").click();
    await page.getByLabel("Plan").selectOption(plan);
    await applyEdit(page);
    await expect(page.getByTestId("blocks")).toContainText(standing);
    await expect(page.locator(".facts").getByRole("link", { name: "pro" })).toHaveCount(plan ? 1 : 0);
  }
});

test("a template is deleted only with consent to end its leases and discard its usage", async ({
  page,
  worker,
  home,
}) => {
  await worker.putTemplate("exports", "export:*", {
    ...slots(1),
    monthly: { kind: "rate", quota: 9, period: "month", cost: "one" },
  });
  await worker.acquire("export:acme");
  await page.goto(`${home}/#/t/exports`);
  await button(page, "Delete").click();
  await button(page, "Delete the template").click();
  await expect(page.getByRole("alert")).toContainText("its instances have leases");
  await askedAbout(page, "End the leases and delete", "(monthly=1) of export:acme", "Back");
  expect(await used(worker, "export:acme")).toEqual({ slots: 1, monthly: 1 });
  await askedAbout(page, "End the leases and delete", "monthly=1", "Discard the usage");
  await expect(page.locator(".done")).toContainText("The template exports was deleted");
  await expect(worker.get("/v1/templates/exports")).rejects.toThrow("template-not-found");
});

for (const name of ["tenant:t1*", "tenant:t10"]) {
  test(`creating ${name} with a daily cap asks before it discards the month's spend`, async ({
    page,
    worker,
    home,
  }) => {
    await spend(worker, `${await seedModels(worker)}a`, "t10", "t11");
    await page.goto(`${home}/#/new?template`);
    await nameField(page).fill(name);
    await page.getByLabel("Period").selectOption("day");
    const amount = name.endsWith("*")
      ? /spend_per_month=3\.50.*1 more name/
      : "(spend_per_month=3.50) of tenant:t10.";
    await expect(preview(page)).toContainText(amount);
    await askedAbout(page, "Create", amount, "Back");
    expect(await used(worker, "tenant:t10")).toEqual({ spend_per_month: 3_500_000 });

    // The same period keeps the spend, and needs no consent.
    await page.getByLabel("Period").selectOption("month");
    await button(page, "Create").click();
    await expect(page.locator(".done")).toContainText("was created");
    expect(await used(worker, "tenant:t10")).toEqual({ spend_per_month: 3_500_000 });
  });
}

test("returning to a template with another period asks first, also beside an unpriced model", async ({
  page,
  worker,
  home,
}) => {
  const model = `${await seedModels(worker)}a`;
  await worker.put("unpriced", MODEL_LIMITS, { budgets: ["tenant:{lane}"] });
  await worker.put("tenant:acme", {
    spend_per_day: { kind: "rate", quota: 5_000_000, period: "day", cost: "spend" },
  });
  await spend(worker, model, "acme");
  await page.goto(resourceUrl(home, "tenant:acme"));
  await button(page, "Return to the template").click();
  await expect(preview(page)).toContainText(/spend_per_day=3.50.*none → 10.00 a month/);
  await askedAbout(page, "Remove the override", "spend_per_day=3.50", "Back");
  expect(await used(worker, "tenant:acme")).toEqual({ spend_per_day: 3_500_000 });
  await askedAbout(page, "Remove the override", "spend_per_day=3.50", "Discard the usage");
  await expect(page.locator(".done")).toContainText("follows the template tenants again");
});

for (const hash of ["r/tenant:acme", "t/tenants"]) {
  test(`a change from month to day on ${hash} renames the cap, and does not count the month as today`, async ({
    page,
    worker,
    home,
  }) => {
    const model = `${await seedModels(worker)}a`;
    await spend(worker, model, "acme", "acme");
    await page.goto(`${home}/#/${hash}`);
    await button(page, "Edit").click();
    await page.getByLabel("Period").selectOption("day");
    await page.getByLabel("Quota").fill("4");
    await expect(preview(page)).toContainText(/spend_per_month=7.00.*spend_per_day: none → 4.00 a day/);
    await askedAbout(page, "Apply", "spend_per_month=7.00", "Back");
    expect(await used(worker, "tenant:acme")).toEqual({ spend_per_month: 7_000_000 });
    await askedAbout(page, "Apply", "spend_per_month=7.00", "Discard the usage");
    await expect(page.getByRole("dialog")).toHaveCount(0);
    await worker.consume(model, [{ lane: "acme", load: LOAD }]);
    expect(await used(worker, "tenant:acme")).toEqual({ spend_per_day: 3_500_000 });
  });
}

test("removing a cap names its spend, and renaming one keeps it", async ({ page, worker, home }) => {
  await worker.put("team", { ...spendPerMonth(10), ...perMinute("rpm", 9, "one") });
  await worker.put("llm", MODEL_LIMITS, { ...MODEL_SETTINGS, budgets: ["team"] });
  await spend(worker, "llm", "a");
  await page.goto(resourceUrl(home, "team"));
  await button(page, "Edit").click();
  await limitField(page, "spend_per_month", "Limit name").fill("spend_per_bill");
  await applyEdit(page);
  expect(await used(worker, "team")).toMatchObject({ spend_per_bill: 3_500_000 });

  await expect(page.locator('[data-limit="spend_per_bill"]')).toBeVisible();
  await button(page, "Edit").click();
  await button(page, "Remove the limit spend_per_bill").click();
  await askedAbout(page, "Apply", "spend_per_bill=3.50", "Discard the usage");
  await expect(page.locator("[data-limit]")).toHaveCount(1);
});

test("an edit of an idle tenant does not overwrite an override that was created meanwhile", async ({
  page,
  worker,
  home,
}) => {
  await seedModels(worker);
  await page.goto(resourceUrl(home, "tenant:idle"));
  await button(page, "Edit").click();
  await page.getByLabel("Quota").fill("50");
  await expect(preview(page)).toContainText("→ 50.00");
  // The other change arrives after the last dry run, so only the write's own condition can detect it.
  let isFirst = true;
  await page.route("**/v1/resources/tenant%3Aidle", async (route) => {
    if (route.request().method() === "PATCH" && isFirst) {
      isFirst = false;
      await worker.put("tenant:idle", spendPerMonth(30));
    }
    await route.continue();
  });
  await meetConflict(page);
  expect(await worker.get("/v1/resources/tenant:idle")).toMatchObject({ limits: spendPerMonth(30) });
  await expect(page.locator(".others")).toContainText(/10.00 a month.* → 30.00/);
  await expect(preview(page)).toContainText(/30.00 a month.* → 50.00/);
  await applyEdit(page);
  expect(await worker.get("/v1/resources/tenant:idle")).toMatchObject({ limits: spendPerMonth(50) });
});

test("a preset that stops being adaptive keeps within its quota", async ({ page, worker, home }) => {
  await page.goto(`${home}/#/new`);
  await nameField(page).fill("gpt");
  await button(page, "Create").click();
  await button(page, "Edit").click();
  await limitField(page, "rpm", "Quota").fill("60");
  await page.getByLabel("Adaptive").selectOption("off");
  await applyEdit(page);
  await page.goto(`${home}/#/new`);
  await nameField(page).fill("plain");
  await limitField(page, "rpm", "Quota").fill("60");
  await page.getByLabel("Adaptive").selectOption("off");
  await button(page, "Create").click();
  await expect(page.locator("h1")).toHaveText("plain");
  for (const name of ["gpt", "plain"]) {
    expect(await worker.get(`/v1/resources/${name}`), name).toMatchObject({
      limits: { rpm: { algorithm: "sliding_window", quota: 60 }, tpm: { algorithm: "sliding_window" } },
    });
  }
});

test("a new template's name follows its starting point, and an invalid cap has no preview", async ({
  page,
  worker,
  home,
}) => {
  await worker.putTemplate("tenant", "tenant:*", spendPerMonth(10));
  await page.goto(`${home}/#/new?template`);
  await expect(page.getByRole("alert")).toContainText("The template tenant already exists");
  await page.getByText("Preset openai").click();
  await expect(nameField(page)).toHaveValue("openai/*");
  await page.getByText("A cap on spend, such as").click();
  await nameField(page).fill("tenant/*");
  await page.getByLabel("Quota").fill("$5");
  await button(page, "Create").click();
  await expect(page.getByRole("alert")).toContainText("Nothing was created");
  await expect(page.getByRole("region", { name: "Summary" })).not.toContainText(/\d/);
  await page.getByLabel("Quota").fill("5");
  await expect(page.getByRole("alert")).toHaveCount(0);
  await button(page, "Create").click();
  await expect(page.locator("h1")).toHaveText("tenant_2");
  await expect(page.locator(".head-actions > button")).toHaveText(["Delete", "Edit"]);
});

test("a removal names its usage for a paused member of a plan, and for a lane", async ({
  page,
  worker,
  home,
}) => {
  await spend(worker, `${await seedModels(worker)}a`, "acme");
  await worker.putTemplate("pro", undefined, spendPerMonth(50));
  await page.request.patch(`${worker.url}/v1/resources/tenant:acme`, { data: { plan: "pro" } });
  await page.request.post(`${worker.url}/v1/resources/tenant:acme/pause`, { data: {} });
  await page.goto(resourceUrl(home, "tenant:acme"));
  await expect(page.locator(".facts")).toContainText("plan pro");
  await button(page, "Edit").click();
  await page.getByLabel("Period").selectOption("day");
  await expect(preview(page)).toContainText("discard the usage (spend_per_month=3.50) of tenant:acme");
  await button(page, "Cancel").click();

  const limits = { monthly: { kind: "rate", quota: 9, period: "month", cost: "one" } };
  await worker.put("exports", limits, { lanes: { web: { max: { monthly: 5 } } } });
  await worker.acquire("exports", { lane: "web" });
  await page.goto(resourceUrl(home, "exports"));
  await button(page, "Remove the lane web").click();
  await askedAbout(page, "Apply", "lanes.web.max.monthly=1", "Discard the usage");
  await expect(page.locator(".done")).toContainText("took effect");
});

test("an edit that is being checked cannot be cancelled, and reports its result on another page", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("q", slots(1));
  let release = () => {};
  const released = new Promise<void>((resolve) => {
    release = resolve;
  });
  await page.route(/dry_run=true/, (route) => released.then(() => route.continue()));
  await page.goto(resourceUrl(home, "q"));
  await button(page, "Edit").click();
  await page.getByLabel("At once").fill("2");
  await button(page, "Apply").click();
  await expect(button(page, "Cancel")).toBeDisabled();
  await expect(page.getByText("can no longer be cancelled")).toBeInViewport();
  await page.goto(`${home}/#/templates`);
  await expect(page.locator("h1")).toHaveText("Templates");
  await worker.put("q", slots(3));
  release();
  await expect(page.locator(".done")).toContainText("The change that you sent earlier has failed");
  expect(await worker.get("/v1/resources/q")).toMatchObject({ limits: slots(3) });
});
