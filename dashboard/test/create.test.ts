import { expect, test } from "vitest";
import { BUDGET_SHAPE, EMPTY_DRAFT, FIRST_SHAPE, make } from "../src/words/shapes.ts";

test.each([
  ["tenant:*", "tenant", "tenant:*"],
  ["müller/*", "m%C3%BCller", "m%C3%BCller/*"],
  ["*", "all", "*"],
  ["team", "team", undefined],
])("the name %s creates %s, which matches %s", (typed, name, match) => {
  const made = make(BUDGET_SHAPE, { ...EMPTY_DRAFT, name: typed, values: { cap: "2.50" }, period: "day" });
  const limits = { spend_per_day: { kind: "rate", quota: 2_500_000, period: "day", cost: "spend" } };
  expect(made).toEqual({ name, body: { match, limits }, errors: {} });
});

test("a price can be 0, and mistakes name their field", () => {
  const prices = { input: "0.02", output: "0", cache_read: "0.01" };
  const { body } = make(FIRST_SHAPE, { ...EMPTY_DRAFT, name: "a", prices, budget: "ü:{lane}" });
  expect([body.prices, body.budgets]).toEqual([
    { input: 20_000, output: 0, cache_read: 10_000 },
    ["%C3%BC:{lane}"],
  ]);

  const wrong = { ...EMPTY_DRAFT, name: "a*b", prices: { input: "2,50" }, budget: "tenant:*" };
  const { errors } = make(FIRST_SHAPE, wrong);
  expect(Object.keys(errors)).toEqual(["name", "price.input", "price.output", "price.cache_read", "budget"]);
  expect(errors.budget).toContain("tenant:{lane}");
});
