import { expect, test } from "vitest";
import type { Resource } from "../src/api/types.ts";
import { preview } from "../src/words/change.ts";
import { canHaveCopies, overdueWords } from "../src/words/copies.ts";
import { type Draft, EMPTY_DRAFT, make, SHAPES, type Shape } from "../src/words/shapes.ts";

const CAP = {
  kind: "rate",
  algorithm: "fixed_window",
  quota: 900,
  period: "month",
  time_zone: "UTC",
} as const;
const EXACT = { placement: "global", limits: { cap: CAP }, queue: { max_wait_ms: 0 } } as unknown as Resource;
const COPIED: Resource = { ...EXACT, regional_copies: true };

test("only a global budget with calendar limits can have copies", () => {
  expect(canHaveCopies(EXACT)).toBe(true);
  const obstacles: Partial<Resource>[] = [
    { placement: "eu" },
    { limits: { cap: CAP, rpm: { kind: "rate", quota: 1, window_ms: 60_000 } } },
    { feedback: { adaptive: true } },
    { grants: "fast" },
    { lanes: { web: { weight: 2 } } },
    { budgets: ["team"] },
    { shadow_budgets: ["team"] },
  ];
  expect(obstacles.filter((obstacle) => canHaveCopies({ ...EXACT, ...obstacle }))).toEqual([]);
});

test("only overdue reports are described, with their age if it is known", () => {
  const reports = [
    { region: "ap", age_ms: null, overdue: true },
    { region: "eu", age_ms: 9_000, overdue: false },
    { region: "us", age_ms: 125_400, overdue: true },
  ];
  expect(overdueWords(reports)).toEqual([
    "Overdue: ap does not respond, so the usage may lack its recent grants.",
    "Overdue: the usage lacks what us has granted in the last 2 min 5 s.",
  ]);
});

test("a patch has the setting only if it changes", () => {
  const patch = (resource: Resource, copies: boolean) =>
    preview(resource, { limits: new Map(), copies }, null).patch;
  expect(patch(EXACT, true)).toEqual({ regional_copies: true });
  expect(patch(COPIED, false)).toEqual({ regional_copies: false });
  expect([patch(EXACT, false), patch(COPIED, true)]).toEqual([{}, {}]);
  expect(preview(COPIED, { limits: new Map([["cap", { quota: "5" }]]) }, null).patch).toEqual({
    limits: { cap: { quota: 5 } },
  });
});

test("a new resource has the setting only while the form offers it", () => {
  const gemini = SHAPES.find(({ id }) => id === "gemini") as Shape;
  const values = { rpm: "", tpm: "", itpm: "", rpd: "1000" };
  const daily: Draft = { ...EMPTY_DRAFT, placement: "global", values, adaptive: false, copies: true };
  const setting = (more: Partial<Draft>) => make(gemini, { ...daily, ...more }).body.regional_copies;
  expect(setting({})).toBe(true);
  expect(setting({ copies: false })).toBe(false);
  expect(setting({ placement: "eu" })).toBeUndefined();
  expect(setting({ values: { ...values, rpm: "5" } })).toBeUndefined();
});
