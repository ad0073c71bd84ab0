/** The examples of the README and the guide. */

import "./clock.js";
import assert from "node:assert/strict";
import { test } from "node:test";
import { startProvider } from "./harness.js";
import { preparePage } from "./manual.js";

/** The number of requests that each page sends to a provider. */
const PAGES = {
  "sdk/typescript/README.md": 1,
  "docs/clients/typescript.md": 9,
};
const provider = await startProvider();

for (const [page, requests] of Object.entries(PAGES)) {
  test(`${page}: the examples compile and print what the page shows`, async () => {
    const account = await provider("manual");
    for (const example of (await preparePage(page, account.url)).examples) {
      const output = await example.run();
      if (example.isProgram) assert.equal(output, example.output);
    }
    assert.equal((await account.counts()).requests, requests);
  });
}
