import { perMinute, slots } from "./client.ts";
import { meetConflict } from "./editor.ts";
import { expect, live, resourceUrl, test } from "./fixtures.ts";

test("what blocks: a rate that is full", async ({ page, worker, home }) => {
  await worker.put("llm", { ...perMinute("tpm", 90_000), ...perMinute("rpm", 500, "one") });
  await worker.acquire("llm", { load: 89_400 });
  await worker.acquire("llm", { load: 2_000 });
  await page.goto(resourceUrl(home, "llm"));
  await expect(page.getByTestId("blocks")).toHaveText(
    /^tpm is full: 89,4\d\d of 90,000 used, 2,000 needed next, fits in (1 min|\d+ s)\.$/,
  );
  await expect(page.locator('[data-limit="rpm"]')).toContainText("1 of 500 used");
});

test("what blocks: concurrency that is full, and the next release", async ({ page, worker, home }) => {
  await worker.put("render", slots(2));
  const first = await worker.acquire("render");
  await worker.acquire("render");
  await worker.acquire("render");
  await page.goto(resourceUrl(home, "render"));
  await live(page);
  const blocks = page.getByTestId("blocks");
  await expect(blocks).toHaveText("slots is full: 2 of 2 held; the next release grants the first request.");

  await worker.release(first.id);
  await expect(blocks).toHaveText("slots is full: the next request will wait.");
  const decisions = page.getByRole("region", { name: "Recent decisions", exact: true });
  await expect(decisions).toContainText("released");
  await expect(decisions).toContainText("granted");
});

test("why each lease waits: the head, those behind it, and a higher priority", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("q", slots(1));
  await worker.acquire("q");
  await worker.acquire("q", { priority: 5 });
  const mine = await worker.acquire("q", { priority: 5, metadata: { job: "Invoice-7" } });
  await page.goto(resourceUrl(home, "q"));
  const why = page.getByRole("region", { name: "Waiting leases" }).locator(".why");
  await expect(why).toHaveText(["first: waits for slots", "next after the first"]);

  await worker.acquire("q", { priority: 0 });
  await expect(why).toHaveText([
    "first: waits for slots",
    "behind 1 of a higher priority",
    "behind 1 of a higher priority, 1 earlier",
  ]);

  await page.getByRole("searchbox", { name: "Find a waiting lease" }).fill("invoice");
  await expect(why).toHaveText(["behind 1 of a higher priority, 1 earlier"]);
  await expect(page.getByRole("button", { name: `Cancel ${mine.id}` })).toBeVisible();
});

test("cancel a waiting lease and revoke a held one, both after a question", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("q", slots(1));
  await worker.acquire("q");
  await worker.acquire("q");
  await worker.acquire("q");
  await page.goto(resourceUrl(home, "q"));
  const waiting = page.getByRole("region", { name: "Waiting leases" }).locator("tbody tr");
  await expect(waiting).toHaveCount(2);

  await waiting.last().getByRole("button").click();
  await expect(page.getByRole("dialog")).toBeVisible();
  await page.keyboard.press("Escape");
  await expect(page.getByRole("dialog")).toHaveCount(0);
  await expect(waiting).toHaveCount(2);
  await waiting.last().getByRole("button").click();
  await page.getByRole("dialog").getByRole("button", { name: "Cancel the lease" }).click();
  await expect(waiting).toHaveCount(1);

  await page.getByRole("region", { name: "Held leases" }).getByRole("button").click();
  await expect(page.getByRole("dialog")).toContainText("may continue");
  await page.getByRole("dialog").getByRole("button", { name: "Revoke the lease" }).click();
  await expect(page.getByText("The queue is empty")).toBeVisible();
  await expect(page.locator('.figures [data-figure="held"]')).toHaveText("1");
});

test("a change that meets another is refused, and can be made again", async ({ page, worker, home }) => {
  await worker.put("q", slots(1));
  await page.goto(resourceUrl(home, "q"));
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("At once").fill("7");
  await worker.put("q", slots(3));
  await meetConflict(page);
  await expect(page.locator(".preview")).toContainText("3 at once → 7 at once");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator(".done")).toContainText(/Version \d+ took effect/);
});

test("history: charts say their newest figures as text", async ({ page, worker, home }) => {
  await worker.put("q", slots(2));
  for (let i = 0; i < 5; i++) await worker.acquire("q");
  await page.goto(resourceUrl(home, "q"));
  const queue = page.getByRole("group", { name: "Queue" });
  await expect(queue.locator(".legend")).toHaveText(/waiting 3.*held 2/);
  await expect(page.getByRole("group", { name: "Utilization" }).locator(".legend")).toContainText(
    "slots 100%",
  );
  await page.getByText("1 h", { exact: true }).click();
  await expect(page.getByRole("group", { name: "Throughput" }).locator("canvas")).toBeVisible();
});

test("what does not exist says what to do", async ({ page, home }) => {
  await page.goto(resourceUrl(home, "no/such"));
  await expect(page.getByText("Resource not found")).toBeVisible();
  await expect(page.getByText("If a template matches")).toBeVisible();
  await expect(page.getByRole("link", { name: "Create one" })).toBeVisible();
});
