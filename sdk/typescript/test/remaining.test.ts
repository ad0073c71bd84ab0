/** Runs `sdk/conformance/remaining.json`. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { parseRemaining } from "../src/remaining.js";
import { conformance } from "./harness.js";

test("headers", () => {
  for (const [header, expected] of conformance<[string | null, object][]>("remaining.json")) {
    const found = Object.entries(parseRemaining(header ?? undefined)).map(([name, each]) => [
      name,
      [each.remaining, each.resetAfterMs === undefined ? null : each.resetAfterMs / 1000],
    ]);
    assert.deepEqual(Object.fromEntries(found), expected);
  }
});
