import { perMinute } from "./client.ts";
import { limitField } from "./editor.ts";
import { expect, resourceUrl, test } from "./fixtures.ts";

const ADAPTIVE = { feedback: { adaptive: true } };

test("a preset without numbers shows what it learns, and never its ceiling", async ({
  page,
  worker,
  home,
}) => {
  await page.goto(`${home}/#/new`);
  await page.getByLabel("Name", { exact: true }).fill("open");
  await limitField(page, "rpm", "Quota").fill("");
  await limitField(page, "tpm", "Quota").fill("");
  await page.getByRole("button", { name: "Create", exact: true }).click();
  const [rpm, tpm] = [page.locator('[data-limit="rpm"]'), page.locator('[data-limit="tpm"]')];
  await expect(page.getByText("Kept for 35 days")).toBeVisible();
  await expect(rpm).toContainText("rises with each success");
  await expect(tpm).toContainText("has not reported this quota");
  await expect(tpm.locator(".meter")).toHaveCount(0);

  const lease = await worker.acquire("open", { load: 15_000 });
  await worker.release(lease.id, { observed: { tpm: { remaining: 15_000, limit: 30_000 } } });
  await expect(tpm).toContainText("Paced at 30,000 a minute, because the provider reports this limit.");
  await expect(tpm.locator(".meter")).toContainText(/5\d%/);
  await expect(page.getByText("tpm at 30,000")).toBeVisible();
  await expect(page.locator("main")).not.toContainText(/\d(,\d{3}){3}|resource set/);
});

test("a wrong quota is a warning, and a button resets the pace", async ({ page, worker, home }) => {
  await worker.put("high", perMinute("tpm", 90_000), ADAPTIVE);
  await page.goto(resourceUrl(home, "high"));
  const [tpm, resume] = [
    page.locator('[data-limit="tpm"]'),
    page.getByRole("button", { name: "Reset feedback" }),
  ];
  await expect(tpm).toContainText("0 of 90,000 used");
  await expect(resume).toHaveCount(0);

  const lease = await worker.acquire("high", { load: 100 });
  await worker.release(lease.id, { observed: { tpm: { remaining: 10_000, limit: 30_000 } } });
  await expect(tpm).toContainText("of 30,000 used");
  await expect(tpm.locator(".warn-text code")).toHaveText(
    "ratequeue resource set high limits.tpm.quota=30000",
  );

  await resume.click();
  await expect(tpm).toContainText("100 of 90,000 used");
  await expect(resume).toHaveCount(0);
});

test("the edit form makes a resource adaptive", async ({ page, worker, home }) => {
  await worker.put("plain", perMinute("tpm", 90_000));
  await page.goto(resourceUrl(home, "plain"));
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("Adaptive").selectOption("on");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator(".facts")).toContainText("adaptive");
  expect(await worker.get("/v1/resources/plain")).toMatchObject(ADAPTIVE);
});
