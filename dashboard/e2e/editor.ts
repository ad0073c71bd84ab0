// Locators and steps of the editor.

import type { Page } from "@playwright/test";
import { button, expect } from "./fixtures.ts";

/** Returns a field of a limit. */
export function limitField(page: Page, limit: string, label: string) {
  return page
    .locator(".limit-edit", { has: page.locator(`legend code:text-is("${limit}")`) })
    .getByLabel(label);
}

export async function applyEdit(page: Page): Promise<void> {
  await button(page, "Apply").click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
}

/** Expects a change to be rejected because of another one, and loads that. */
export async function meetConflict(page: Page): Promise<void> {
  await button(page, "Apply").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("changed in the meantime");
  await button(page, "Load the latest version").click();
  await expect(page.getByRole("dialog").getByRole("alert").filter({ hasText: "meantime" })).toHaveCount(0);
}
