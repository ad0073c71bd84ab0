/** The error classes. */

import assert from "node:assert/strict";
import { test } from "node:test";
import * as api from "../src/index.js";

test("an error keeps its name when a minifier renames its class", () => {
  const classes = Object.entries(api).filter(
    ([, value]) => typeof value === "function" && value.prototype instanceof Error,
  ) as [string, typeof api.RateQueueError][];
  assert.equal(classes.length, 13);
  for (const [name, Class] of classes) {
    Object.defineProperty(Class, "name", { value: "D" });
    assert.equal(new Class("message").name, name);
  }
});
