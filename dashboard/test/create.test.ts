import { expect, test } from "vitest";
import { cases } from "../../sdk/conformance/preset_cases.json";
import type { Template } from "../src/api/types.ts";
import { merged } from "../src/words/form.ts";
import { readNewName } from "../src/words/new-name.ts";
import { FIRST_SHAPE, SHAPES, type Shape } from "../src/words/shapes.ts";
import { patchOf } from "./edit.ts";

test.each([
  ["tenant:*", "tenant", "tenant:*"],
  ["tenant/*", "tenant_2", "tenant/*"],
  ["müller/*", "m%C3%BCller", "m%C3%BCller/*"],
  ["*", "all", "*"],
  [" team ", "team", undefined],
])("the name %s creates %s, which matches %s", (text, name, match) => {
  const existing = [{ name: "tenant", match: "tenant:*" } as Template];
  expect(readNewName(text, "", existing)).toEqual({ name, match, errors: {} });
});

test("a mistake in a name is assigned to its field", () => {
  const fields = (text: string, template = "") => Object.keys(readNewName(text, template, []).errors);
  expect([fields("a*b"), fields(""), fields(".."), fields("a*", "50%")]).toEqual([
    ["name"],
    ["name"],
    ["name"],
    ["template"],
  ]);
});

test("the editor's presets match the shared cases", () => {
  for (const { preset, quotas, resource } of cases.filter((each) => each.resource)) {
    const { start, more = {} } = SHAPES.find((each) => each.id === preset) as Shape;
    const given = quotas as unknown as Record<string, number>;
    const all = Object.keys({ ...start.limits, ...more });
    const texts = Object.fromEntries(all.map((key) => [`limits.${key}.quota`, String(given[key] ?? "")]));
    const removed = Object.keys(given).length > 0 ? all.filter((key) => !(key in given)) : [];
    expect(merged(start, patchOf(start, texts, { added: more, removed }) ?? {})).toEqual(resource);
  }
});

test("a new preset that is not adaptive marks its bursts for the server", () => {
  const { start } = FIRST_SHAPE;
  const patch = patchOf(start, {
    "feedback.adaptive": "off",
    "limits.rpm.quota": "60",
    "limits.tpm.burst": "9",
  });
  expect(merged(start, patch ?? {})).toMatchObject({
    limits: { rpm: { quota: 60, burst: 60, preset_burst: 60 } },
  });
  expect(patch).toHaveProperty("limits.tpm", { burst: 9 });
});
