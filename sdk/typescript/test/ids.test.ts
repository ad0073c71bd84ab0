/** Ids as lanes and as parts of resource names: `sdk/conformance/names.json`. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ConfigurationError, type Id, namePart } from "../src/index.js";
import { checkLane, isResourceName } from "../src/validate.js";
import { conformance, connect } from "./harness.js";

const cases = conformance<{
  ids: { id: Id; name: string | null }[];
  lanes: { text: string; times: number; valid: boolean }[];
  resources: { name: string; valid: boolean }[];
}>("names.json");

test("encoding", () => {
  const own = [
    { id: 2n ** 64n, name: "18446744073709551616" },
    // Above 2^53, two ids may have become one number.
    { id: 2 ** 53, name: null },
    { id: "\ud800", name: null },
  ];
  for (const { id, name } of [...cases.ids, ...own]) {
    for (const encode of [namePart, checkLane]) {
      if (name === null) assert.throws(() => encode(id), ConfigurationError);
      else assert.deepEqual([encode(id), isResourceName(name)], [name, true]);
    }
  }
});

test("the length of a lane", () => {
  for (const { text, times, valid } of cases.lanes) {
    (valid ? assert.doesNotThrow : assert.throws)(() => checkLane(text.repeat(times)), ConfigurationError);
  }
});

test("resource names", () => {
  for (const { name, valid } of cases.resources) assert.equal(isResourceName(name), valid, name);
});

test("a bigint is a lane", async (t) => {
  assert.equal(await connect(t, "off").rq.acquire("r", { lane: 42n }, (lease) => lease.lane), "42");
});
