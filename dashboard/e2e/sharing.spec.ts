import { perMinute, slots } from "./client.ts";
import { limitField } from "./editor.ts";
import { button, expect, live, resourceUrl, row, test } from "./fixtures.ts";

const DAILY = {
  kind: "rate",
  algorithm: "fixed_window",
  quota: 1_000,
  period: "day",
  time_zone: "America/Los_Angeles",
  cost: "one",
};

test("lanes show their usage, and appear in the lease lists and events", async ({ page, worker, home }) => {
  const lanes = { web: { weight: 3 }, batch: { max: { slots: 1 } } };
  await worker.put("llm", { ...slots(3), ...perMinute("tpm", 90_000) }, { lanes });
  await page.goto(resourceUrl(home, "llm"));
  await live(page);
  await worker.acquire("llm", { lane: "web", load: 300 });
  for (let i = 0; i < 3; i++) await worker.acquire("llm", { lane: "batch", load: 100 });

  const cells = (lane: string) => page.locator(`[data-lane="${lane}"] td`);
  await expect(cells("batch")).toHaveText([
    "batch at most slots 1slots: 1 of 1 used, 0 left",
    "1",
    "2",
    "1",
    "1",
    "100",
    "25%",
    "RemoveChange",
  ]);
  await expect(cells("web")).toHaveText(["web", "3", "0", "1", "1", "300", "75%", "RemoveChange"]);
  await expect(page.getByTestId("blocks")).toContainText("lane has reached its maximum of slots");
  const tags = (list: string) => page.getByRole("region", { name: list }).locator(".tag");
  await expect(tags("Waiting leases")).toHaveText(["lane batch", "lane batch"]);
  await expect(tags("Held leases").filter({ hasText: "lane web" })).toHaveCount(1);
  await expect(page.getByRole("region", { name: "Decisions", exact: true })).toContainText(
    "lane web, load 300",
  );
});

test("a waiter of a pool names its resources, and is cancelled in all of them", async ({
  page,
  worker,
  home,
}) => {
  for (const name of ["east", "west"]) {
    await worker.put(name, slots(1));
    await worker.acquire(name);
  }
  await worker.acquireAny(["east", "west"]);
  await page.goto(resourceUrl(home, "west"));
  await expect(page.getByRole("region", { name: "Waiting leases" })).toContainText("any of east, west");

  await page.getByRole("button", { name: /^Cancel / }).click();
  await page.getByRole("button", { name: "Cancel the lease" }).click();
  await expect(page.getByText("The queue is empty")).toBeVisible();
  expect(await worker.get("/v1/resources/east/stats")).toMatchObject({ queue_depth: 0 });
});

test("a change keeps lanes and the calendar period, and can change the period", async ({
  page,
  worker,
  home,
}) => {
  const lanes = { web: { weight: 3, reserve: { rpd: 100 } } };
  await worker.put("llm", { rpd: DAILY }, { lanes });
  await page.goto(resourceUrl(home, "llm"));
  const limit = page.locator('[data-limit="rpd"]');
  await expect(limit).toContainText("1,000 a day, reset at midnight (America/Los_Angeles)");
  await expect(limit).toContainText(/Next reset in \d.*, at .*\d\d:\d\d your time/);

  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("Quota").fill("2k");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator(".done")).toContainText(/Version \d+ took effect/);
  expect(await worker.get("/v1/resources/llm")).toMatchObject({
    limits: { rpd: { ...DAILY, quota: 2_000 } },
    lanes,
  });

  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("Period").selectOption("month");
  await page.getByLabel("Time zone").fill("Mars/Olympus");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("time_zone");
  await page.getByLabel("Time zone").fill("Europe/Berlin");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(limit).toContainText("2,000 a month, reset on the 1st (Europe/Berlin)");

  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("Algorithm").selectOption("Token bucket");
  await page.getByLabel("Window", { exact: true }).fill("1 day");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(limit).toContainText("2,000 a day, bursts of 2,000");
  expect(await worker.get("/v1/resources/llm")).toMatchObject({ lanes });
});

test("the Gemini preset creates a calendar limit", async ({ page, worker, home }) => {
  await page.goto(`${home}/#/new`);
  await page.getByText("Preset gemini").click();
  await page.getByLabel("Name", { exact: true }).fill("gemini");
  await button(page, "Add rpd").click();
  await limitField(page, "rpd", "Quota").fill("1,000");
  await page.getByRole("button", { name: "Create", exact: true }).click();
  await expect(page.locator(".done")).toContainText("was created");
  expect(await worker.get("/v1/resources/gemini")).toMatchObject({ limits: { rpd: DAILY } });
});

test("a template lists its instances, and a change reaches them but not an override", async ({
  page,
  worker,
  home,
}) => {
  await worker.putTemplate("users", "user:*", slots(1));
  for (const name of ["user:ann", "user:ann", "user:bob"]) await worker.acquire(name);
  await worker.put("user:vip", slots(9));
  await page.goto(home);
  await expect(row(page, "user:ann").locator('[data-figure="depth"]')).toHaveText("1");

  await page.getByRole("link", { name: "Templates", exact: true }).click();
  await expect(page.locator('[data-template="users"] [data-label="Instances"]')).toHaveText("2");
  await page.getByRole("link", { name: "users" }).click();
  const names = page.locator("[data-instance] .main");
  await expect(names).toHaveText(["user:ann", "user:bob", "user:vip override"]);
  const ann = page.locator('[data-instance="user:ann"] td');
  await expect(ann).toHaveText(["user:ann", "1", "1", "slots100%"]);

  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("At once").fill("4");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(ann).toHaveText(["user:ann", "0", "2", "slots50%"]);
  expect(await worker.get("/v1/resources/user:vip")).toMatchObject({ limits: slots(9) });

  await page.getByLabel("Find an instance").fill("b");
  await expect(names).toHaveText(["user:bob"]);
  await names.getByRole("link").click();
  await expect(page.locator(".facts")).toContainText("from the template users");
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await expect(page.getByRole("dialog")).toContainText("creates an override");
  await page.getByLabel("At once").fill("5");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator('[data-limit="slots"]')).toContainText("5 at once");
  await expect(page.locator(".facts")).toContainText("overrides users");
});

test("ids are shown as text, and can be typed in either form", async ({ page, worker, home }) => {
  await worker.putTemplate("users", "user:*", slots(1));
  await worker.acquire("user:m%C3%BCller", { lane: "%3Cb%3Eauth0%7C123" });
  for (const [typed, shown] of Object.entries({
    "user:Acme Corp": "user:Acme Corp",
    "user:a%7Cb": "user:a|b",
  })) {
    await page.goto(`${home}/#/new`);
    await page.getByLabel("Name", { exact: true }).fill(typed);
    await page.getByRole("button", { name: "Create", exact: true }).click();
    await expect(page.locator(".done")).toContainText(`${shown} was created`);
  }
  expect(await worker.get("/v1/resources/user:Acme%2520Corp")).toMatchObject({ name: "user:Acme%20Corp" });

  await page.goto(home);
  await page.getByRole("searchbox").fill("MÜ");
  await expect(page.locator("[data-resource] bdi")).toHaveText(["user:müller"]);

  await page.goto(`${home}/#/t/users`);
  const names = page.locator("[data-instance] a");
  for (const [typed, shown] of Object.entries({ "a%7C": "user:a|b", "user:mü": "user:müller" })) {
    await page.getByLabel("Find an instance").fill(typed);
    await expect(names).toHaveText([shown]);
  }
  await names.click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("user:müller");
  await expect(page.locator(".facts")).toContainText("user:m%C3%BCller");
  await expect(page.getByRole("region", { name: "Held leases" })).toContainText("lane <b>auth0|123");
});
