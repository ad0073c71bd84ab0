/** The tests of earlier clients on each newer version of Node.js, whose `fetch` is another version of undici. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { PACKAGE } from "../harness.js";

const modules = join(PACKAGE, "test/versions/node_modules");

for (const [node, undici] of Object.entries({ node22: "undici6", node24: "undici7", node26: "undici8" })) {
  test(`${node} with ${undici}`, { skip: `${process.platform}-${process.arch}` !== "linux-x64" }, () => {
    // The variable would make the child report to this test runner.
    const { NODE_TEST_CONTEXT: _, ...env } = process.env;
    const { status, stdout, stderr } = spawnSync(
      join(modules, node, "bin/node"),
      [join(PACKAGE, "build/test/earlier-clients.test.js")],
      { env: { ...env, TEST_UNDICI: join(modules, undici) }, encoding: "utf8", timeout: 120_000 },
    );
    assert.equal(status, 0, stdout + stderr);
  });
}
