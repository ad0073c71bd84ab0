// Accessibility checks with axe.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import type { Page } from "@playwright/test";

const axeSource = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

interface Violation {
  id: string;
  impact: string;
  nodes: { html: string; failureSummary: string }[];
}

/** What axe finds by all of its rules, or by one; without what it calls minor. */
export async function violations(page: Page, rule?: string): Promise<string[]> {
  // Evaluated from outside the page: its policy lets no other script in.
  await page.evaluate(`globalThis.axe ?? ${axeSource}`);
  const options = JSON.stringify(rule ? { runOnly: [rule] } : {});
  const run = `axe.run(document, ${options}).then((result) => result.violations)`;
  const found = (await page.evaluate(run)) as Violation[];
  return found
    .filter((violation) => violation.impact !== "minor")
    .map(
      (violation) =>
        `${violation.id}: ${violation.nodes.map((node) => `${node.html} ${node.failureSummary}`).join("; ")}`,
    );
}
