import { slots } from "./client.ts";
import { test as base, expect, live, row } from "./fixtures.ts";
import { type Proxied, withNginx } from "./nginx.ts";

const test = base.extend<{ proxied: Proxied }>({
  // biome-ignore lint/correctness/noEmptyPattern: the runner reads the names of the fixtures from here.
  proxied: ({}, use) => withNginx(use),
});
test.use({ ignoreHTTPSErrors: true });

test("names with a slash, long polls, events and a limit change work behind nginx", async ({
  page,
  proxied,
}) => {
  const send = (method: string, path: string, body: unknown) =>
    page.evaluate(
      async ({ method, path, body, key }) => {
        const headers = { authorization: `Bearer ${key}`, "content-type": "application/json" };
        const response = await fetch(path, { method, headers, body: JSON.stringify(body) });
        return response.status;
      },
      { method, path, body, key: proxied.adminKey },
    );
  await page.goto(proxied.origin);
  await page.getByRole("textbox", { name: "Key" }).fill(proxied.adminKey);
  await page.getByRole("button", { name: "Use this key" }).click();
  await live(page);
  expect(await send("PUT", "/v1/resources/plain", { limits: slots(1) })).toBe(201);
  await page.reload();
  await expect(row(page, "plain")).toBeVisible();

  const path = "/v1/resources/azure%2Fgpt-4o";
  expect(await send("PUT", path, { limits: slots(1) })).toBe(201);
  expect(await send("POST", `${path}/acquire`, {})).toBe(200);
  const longPoll = send("POST", `${path}/acquire`, { wait_ms: 60_000, hold_ms: 30_000 });
  await expect(row(page, "azure/gpt-4o").locator('[data-figure="depth"]')).toHaveText("1");

  await row(page, "azure/gpt-4o").getByRole("link").click();
  await page.getByRole("button", { name: "Edit", exact: true }).click();
  await page.getByLabel("At once").fill("2");
  await page.getByRole("button", { name: "Apply" }).click();
  await expect(page.locator(".done")).toContainText(/Version \d+ took effect/);
  expect(await longPoll).toBe(200);
});
