/** Runs the shared preset cases. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ConfigurationError, presets } from "../src/index.js";
import { conformance } from "./harness.js";

const file = conformance<{
  cases: { preset: keyof typeof presets; quotas: object; resource: object | null }[];
}>("preset_cases.json");

test("expansion", () => {
  assert.deepEqual(
    Object.keys(presets),
    Object.keys(conformance<{ presets: object }>("presets.json").presets),
  );
  for (const { preset, quotas, resource } of file.cases) {
    if (!resource) {
      assert.throws(() => presets[preset](quotas), ConfigurationError);
      continue;
    }
    const expanded = presets[preset](quotas);
    for (const [name, limit] of Object.entries(expanded.limits)) {
      assert.equal(limit.preset_burst, name.endsWith("pm") ? limit.burst : undefined);
      delete limit.preset_burst;
    }
    assert.deepEqual(expanded, resource);
  }
  assert.deepEqual(presets.openai(), presets.openai({}));
});
