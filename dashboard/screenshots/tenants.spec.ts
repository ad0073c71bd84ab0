// Takes template.png.

import { resolve } from "node:path";
import { expect, test } from "@playwright/test";
import { manyTenants } from "../e2e/many-tenants.ts";

test("tenants", async ({ browser }) => {
  const { site, end } = await manyTenants();
  try {
    const page = await browser.newPage({ viewport: { width: 1280, height: 724 }, colorScheme: "light" });
    await page.goto(`${site}/#/t/tenants`);
    await expect(page.getByText("nearly exhausted")).toBeVisible();
    const path = resolve(import.meta.dirname, "../../docs/images/template.png");
    await page.screenshot({ path, animations: "disabled" });
  } finally {
    await end();
  }
});
