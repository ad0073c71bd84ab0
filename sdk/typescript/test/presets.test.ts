/** Runs the shared preset cases. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ConfigurationError, presets, type Resource } from "../src/index.js";
import { fallbackOf } from "../src/presets.js";
import { conformance } from "./harness.js";

const file = conformance<{
  cases: { preset: keyof typeof presets; quotas: object; resource: object | null }[];
  fallback_cases: { name: string; resource: Resource; fallback: unknown }[];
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

test("the fallback, which leaves its argument unchanged", () => {
  for (const { name, resource, fallback } of file.fallback_cases) {
    const before = structuredClone(resource);
    assert.deepEqual(fallbackOf(resource) ?? null, fallback, name);
    assert.deepEqual(resource, before, name);
  }
});

test("a malformed definition has no fallback, so the server reports what is wrong", () => {
  const feedback = { adaptive: true };
  const limits = [undefined, null, { rpm: null }, { rpm: { quota: 1.5 } }, { rpm: { quota: "5" } }];
  for (const definition of [undefined, ...limits.map((each) => ({ limits: each, feedback }))]) {
    assert.equal(fallbackOf(definition as unknown as Resource), undefined);
  }
});
