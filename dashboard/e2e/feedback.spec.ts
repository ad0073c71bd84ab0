import { perMinute, slots } from "./client.ts";
import { curlScript, expect, live, resourceUrl, row, shell, test, watch } from "./fixtures.ts";

test("the buttons pause and resume a resource", async ({ page, worker, home }) => {
  await worker.put("paused", slots(5));
  await page.goto(resourceUrl(home, "paused"));
  await page.getByRole("button", { name: "Pause", exact: true }).click();
  await page.getByLabel("Reason").fill("<b>maintenance</b>");
  await page.getByRole("button", { name: "Pause the resource" }).click();
  await expect(page.getByTestId("blocks")).toHaveText("Paused until resumed: <b>maintenance</b>.");
  expect((await worker.acquire("paused")).state).toBe("waiting");

  await page.getByRole("button", { name: "Resume" }).click();
  await expect(page.locator('.figures [data-figure="held"]')).toHaveText("1");
  await expect(page.getByTestId("blocks")).toContainText("No limit is full");
});

test("a provider's 429, timeouts and usage are shown", async ({ page, worker, home, complaints }) => {
  await worker.put("throttled", perMinute("tpm", 90_000));
  const charts = await page.context().newPage();
  watch(charts, complaints);
  await Promise.all([page.goto(home), charts.goto(resourceUrl(home, "throttled"))]);
  await Promise.all([live(page), live(charts)]);
  const lease = await worker.acquire("throttled", { load: 2_000 });
  await worker.release(lease.id, { used: 500, outcome: "throttled", retry_after_ms: 60_000 });
  await worker.acquire("throttled", { wait_ms: 200 });

  // The legend covers only the last ten seconds, so its page is open already.
  const load = charts.getByRole("group", { name: "Load per minute" });
  await expect(load.locator(".legend")).toHaveText(/reserved [1-9].*used [1-9]/);
  await charts.close();

  const overview = row(page, "throttled");
  await expect(overview).toContainText("Paused after a 429 from the provider for another");
  await expect(overview.locator('[data-figure="throttled"]')).toHaveText("1");
  await expect(overview.locator('[data-figure="timeouts"]')).toHaveText("1");

  await overview.getByRole("link").click();
  await expect(page.getByTestId("blocks")).toContainText("Paused after a 429 from the provider");
});

test("a preset creates a resource, and its curl snippet gets a lease", async ({ page, home }) => {
  await page.goto(`${home}/#/new`);
  await page.getByText("Preset anthropic").click();
  await page.getByLabel("Name", { exact: true }).fill("claude");
  await page.getByRole("button", { name: "Create", exact: true }).click();
  await expect(page.locator("[data-limit]")).toHaveCount(3);

  expect(await shell(await curlScript(page))).toBe("granted\n");
});
