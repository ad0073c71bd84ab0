// An action applies only to what the page showed, and one that is on its way cannot appear cancelled.

import type { Page, Route } from "@playwright/test";
import type { Lease, Pause, ResourceStats } from "../src/api/types.ts";
import { perMinute, slots, type Worker } from "./client.ts";
import { button, expect, live, resourceUrl, test } from "./fixtures.ts";

async function pauseOf(worker: Worker, name: string): Promise<Pause | null | undefined> {
  return (await worker.get<ResourceStats>(`/v1/resources/${name}/stats`)).paused;
}

/** Holds back the page's next request with this method, as a slow link would. */
async function holdNext(page: Page, method: string): Promise<{ held: Promise<Route> }> {
  let hold: ((route: Route) => void) | undefined;
  const held = new Promise<Route>((resolve) => {
    hold = resolve;
  });
  await page.route("**/v1/**", (route) => {
    if (!hold || route.request().method() !== method) return route.fallback();
    hold(route);
    hold = undefined;
  });
  return { held };
}

test("Cancel leaves a lease alone that was granted while its dialog was open", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("one", slots(1));
  const [first, second, third] = [
    await worker.acquire("one"),
    await worker.acquire("one"),
    await worker.acquire("one"),
  ];
  const stateOf = async ({ id }: { id: string }) => (await worker.get<Lease>(`/v1/leases/${id}`)).state;
  await page.goto(resourceUrl(home, "one"));
  await button(page, `Cancel ${second.id}`).click();
  await worker.release(first.id);
  expect(await stateOf(second)).toBe("held");
  await button(page, "Cancel the lease").click();
  await expect(page.getByRole("dialog")).toContainText("This lease has been granted");
  expect([await stateOf(second), await stateOf(third)]).toEqual(["held", "waiting"]);

  await button(page, "Back").click();
  await button(page, `Cancel ${third.id}`).click();
  await button(page, "Cancel the lease").click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
  expect([await stateOf(second), await stateOf(third)]).toEqual(["held", "cancelled"]);
});

test("neither Pause nor Resume ends a pause that the page did not show", async ({ page, worker, home }) => {
  await worker.put("shared", slots(1));
  await page.goto(resourceUrl(home, "shared"));
  await button(page, "Pause").click();
  await page.getByLabel("Duration").selectOption("1 minute");
  await worker.pause("shared", { reason: "unpaid" });
  await page.getByLabel("Reason").press("Enter");
  await expect(page.getByRole("dialog")).toContainText("paused in the meantime");
  expect(await pauseOf(worker, "shared")).toEqual({ cause: "manual", reason: "unpaid" });
  await button(page, "Back").click();

  const { held } = await holdNext(page, "POST");
  await button(page, "Resume").click();
  const resume = await held;
  // The page shows this character as an escape, and must send back the original.
  await worker.pause("shared", { reason: "fraud\u202e" });
  await resume.continue();
  await expect(page.getByRole("alert")).toContainText("paused in the meantime");
  await expect(page.getByTestId("blocks")).toContainText("fraud");

  await button(page, "Resume").hover();
  await page.mouse.down();
  await page.mouse.up();
  await expect(button(page, "Pause")).toBeVisible();
  expect(await pauseOf(worker, "shared")).toBeUndefined();
  // The second click of a double click arrives at the other button.
  await button(page, "Pause").hover();
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  await button(page, "Dismiss").click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
});

test("a slow delete cannot be dismissed, and does not take the user from another page", async ({
  page,
  worker,
  home,
}) => {
  await worker.put("slow", slots(1));
  await page.goto(`${home}/#/new`);
  await page.goto(resourceUrl(home, "slow"));
  const { held } = await holdNext(page, "DELETE");
  await button(page, "Delete").click();
  await button(page, "Delete the resource").click();
  const request = await held;
  await expect(button(page, "Back")).toBeDisabled();
  for (let i = 0; i < 3; i++) await page.keyboard.press("Escape");
  await expect(page.getByRole("dialog")).toContainText("can no longer be cancelled");

  await page.goBack();
  await expect(page.getByText("Your change is still on its way")).toBeVisible();
  await page.getByLabel("Name", { exact: true }).fill("typed");
  await request.continue();
  await expect(page.getByText("slow was deleted.")).toBeVisible();
  await expect(page.getByLabel("Name", { exact: true })).toHaveValue("typed");
});

test("a change that fails after the user has left its page is reported", async ({ page, worker, home }) => {
  await worker.put("late", slots(1));
  await page.goto(`${home}/#/templates`);
  await page.goto(resourceUrl(home, "late"));
  const { held } = await holdNext(page, "POST");
  await button(page, "Pause").click();
  await button(page, "Pause the resource").click();
  const request = await held;
  await page.goBack();
  await expect(page.locator("h1")).toHaveText("Templates");
  await worker.pause("late");
  await request.continue();
  await expect(page.getByRole("alert")).toContainText(/has failed.*paused in the meantime/);
});

test("Delete names what it ends, and spares a definition that has changed", async ({
  page,
  worker,
  home,
}) => {
  const limits = { ...slots(1), ...perMinute("tpm", 1_000) };
  await worker.put("busy", limits);
  for (let i = 0; i < 3; i++) await worker.acquire("busy", { load: 70 });
  await page.goto(resourceUrl(home, "busy"));
  await live(page);
  await button(page, "Delete").click();
  await expect(page.getByRole("dialog")).toContainText(
    /2 waiting requests.*1 held lease.*tpm will be discarded: 70/,
  );
  await worker.put("busy", { ...limits, ...perMinute("rpm", 99) });
  await expect(page.locator(".limits")).toContainText("rpm");
  await button(page, "Delete the resource").click();
  await expect(page.getByRole("dialog")).toContainText("was not deleted");
  expect((await worker.get<ResourceStats>("/v1/resources/busy/stats")).held).toBe(1);
});

test("searches find a lease and an instance by the text that is shown", async ({ page, worker, home }) => {
  await worker.putTemplate("users", "user:*", slots(1));
  for (let i = 0; i < 3; i++) await worker.acquire("user:100%25");
  await page.goto(`${home}/#/t/users`);
  await worker.acquire("user:1000");
  await page.getByLabel("Find an instance").fill("100%");
  await expect(page.locator("[data-instance]")).toHaveText([/user:100%25/]);

  await page.locator("[data-instance] a").click();
  const ids = page.getByRole("region", { name: "Waiting leases" }).locator(".lease > code");
  const shown = (await ids.nth(1).textContent()) ?? "";
  await page.getByLabel("Find a waiting lease").fill(shown);
  await expect(ids).toHaveText([shown]);
});
