import { perMinute, slots } from "./client.ts";
import { limitField } from "./editor.ts";
import { expect, live, resourceUrl, row, test } from "./fixtures.ts";

const BUCKET = { kind: "rate", algorithm: "token_bucket", window_ms: 60_000, cost: "one" };

test("a preset at 40 % of its quota reads 40 %", async ({ page, worker, home }) => {
  await page.goto(`${home}/#/new`);
  await page.getByLabel("Name", { exact: true }).fill("gpt");
  await limitField(page, "rpm", "Quota").fill("500");
  await limitField(page, "tpm", "Quota").fill("90000");
  await page.getByRole("button", { name: "Create", exact: true }).click();
  await expect(page.locator("h1")).toHaveText("gpt");

  const request = async () => worker.release((await worker.acquire("gpt", { load: 150 })).id, { used: 90 });
  for (let round = 0; round < 10; round++) await Promise.all(Array.from({ length: 20 }, request));
  await expect(page.locator('[data-limit="rpm"] .limit-use')).toHaveText("200 of 500 used40%");
  await expect(page.locator('[data-limit="tpm"] .limit-use')).toHaveText("18,000 of 90,000 used20%");
  await page.goto(home);
  await expect(row(page, "gpt").locator(".meter")).toHaveText("rpm40%");
});

test("a bucket with a small burst reads 40 % after its burst has refilled", async ({
  page,
  worker,
  home,
}) => {
  // A preset that is not adaptive has this shape. The requests take 23 s, well within the window.
  await worker.put("rate", { rpm: { ...BUCKET, quota: 500, burst: 8 } });
  await page.goto(resourceUrl(home, "rate"));
  const { signal } = new AbortController();
  for (let i = 0; i < 200; i++) await worker.turn("rate", {}, signal);

  const rpm = page.locator('[data-limit="rpm"]');
  await expect(rpm).toContainText("8 of a burst of 8 can be granted now.");
  await expect(rpm.locator(".limit-use")).toHaveText("200 of 500 used40%");
  await expect(page.getByRole("group", { name: "Utilization" }).locator(".legend")).toContainText("40%");
  await page.goto(home);
  await expect(row(page, "rate").locator(".meter")).toHaveText("rpm40%");
});

test("waiters name their lane's ceiling and a pause", async ({ page, worker, home }) => {
  await worker.put("llm", perMinute("tpm", 1_000), { lanes: { "free:*": { max: { tpm: 100 } } } });
  for (const load of [90, 20]) await worker.acquire("llm", { lane: "free:ann", load });
  for (const load of [800, 500]) await worker.acquire("llm", { lane: "chat", load });
  await page.goto(resourceUrl(home, "llm"));
  await live(page);

  await expect(page.getByTestId("blocks")).toContainText("Lane free:ann has reached its maximum of tpm.");
  const waiting = page.getByRole("region", { name: "Waiting leases" });
  await expect(waiting).toContainText("waits for the lane's tpm");
  await expect(page.locator('[data-lane="free:ann"]')).toContainText("tpm: 90 of 100 used, 10 left");
  await expect(page.locator('[data-lane="free:*"]')).toContainText("Each other lane that starts with free:");

  await fetch(`${worker.url}/v1/resources/llm/pause`, { method: "POST" });
  await expect(waiting.getByText("waits for the pause to end")).toHaveCount(2);
});

test("the total counts the request of a pool once", async ({ page, worker, home }) => {
  for (const name of ["east", "west"]) {
    await worker.put(name, slots(1));
    await worker.acquire(name);
  }
  await worker.acquireAny(["east", "west"]);
  await page.goto(home);
  await live(page);
  await worker.acquireAny(["west", "east"]);
  for (const name of ["east", "west"]) {
    await expect(row(page, name).locator('[data-figure="depth"]')).toHaveText("2");
  }
  await expect(page.locator('[data-total="waiting"]')).toHaveText("2");
});
