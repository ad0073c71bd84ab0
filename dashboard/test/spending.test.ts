import { expect, test } from "vitest";
import type { DailyUsage, Limit, Resource } from "../src/api/types.ts";
import { roleOf, templateOf, withoutUsage } from "../src/words/role.ts";
import { chargesOf, periodDays, runningTotals, selectorsOf, sharesOf } from "../src/words/spending.ts";

const RATE: Limit = { kind: "rate", quota: 5 };
const define = (name: string, more: object = {}) =>
  ({ name, placement: "eu", limits: { rate: RATE }, ...more }) as unknown as Resource;
const row = (resource: string, lane: string, day: number, spend: number): DailyUsage => ({
  resource,
  lane,
  day: `2030-05-0${day}`,
  spend,
  leases: 1,
  estimated: 0,
  used: 0,
  dimensions: {},
});

const MODELS = define("models", { match: "m/*", budgets: ["tenant:{lane}", "user:{metadata.id}"] });
const DEFINITIONS = [
  MODELS,
  define("cheap", { match: "m/cheap/*" }),
  define("m/free"),
  define("own", { placement: "us", shadow_budgets: ["tenant:acme"] }),
];

test("a budget is charged with the rows whose own definition names it, once each", () => {
  const rows = [
    row("m/a", "acme", 1, 1),
    row("m/a", "acme", 3, 2),
    row("own", "other", 2, 4),
    row("m/a", "acme2", 1, 8),
    row("m/free", "acme", 1, 16),
    row("m/cheap/a", "acme", 1, 32),
    row("deleted", "acme", 1, 64),
  ];
  const charges = chargesOf([...rows, ...rows], "tenant:acme", DEFINITIONS);
  expect(sharesOf(charges, "resource", "spend")).toEqual([
    ["own", 4n],
    ["m/a", 3n],
  ]);
  const days = [1, 2, 3, 4].map((day) => `2030-05-0${day}`);
  expect(runningTotals(charges, days, "2030-05-03", "spend")).toEqual([
    { label: "us", total: 4n, values: [0n, 4n, 4n] },
    { label: "eu", total: 3n, values: [1n, 1n, 3n] },
  ]);
  expect(DEFINITIONS.flatMap((source) => selectorsOf(source, "tenant:acme"))).toEqual([
    { lane: "acme" },
    { prefix: "own" },
  ]);
  expect(selectorsOf(MODELS, "user:acme")).toEqual([]);
});

test("a fallback pays for the default lane, and a user's budget has no rows", () => {
  const budgets = ["t:{lane=batch}/day", "m:{lane}:{metadata.user}"];
  const model = define("model", { budgets });
  expect(selectorsOf(model, "t:acme/day")).toEqual([{ lane: "acme" }]);
  expect(selectorsOf(model, "t:batch/day")).toEqual([{ lane: "batch" }, { lane: "default" }]);
  expect(selectorsOf(model, "m:acme:ann")).toEqual([]);
  const rows = [row("model", "batch", 1, 1), row("model", "default", 1, 2), row("model", "acme", 1, 4)];
  expect(sharesOf(chargesOf(rows, "t:batch/day", [model]), "resource", "spend")).toEqual([["model", 3n]]);
});

test("the period follows the limit's time zone", () => {
  const now = Date.parse("2030-06-30T20:00Z"); // A Sunday.
  const days = (limit: Partial<Limit>) => Object.values(periodDays({ ...RATE, ...limit }, now)).join(" ");
  expect(days({ period: "month" })).toBe("2030-06-01 2030-06-30");
  expect(days({ period: "month", time_zone: "Asia/Tokyo" })).toBe("2030-06-30 2030-07-31");
  expect(days({ period: "week" })).toBe("2030-06-24 2030-06-30");
  expect(days({ period: "week", time_zone: "Asia/Tokyo" })).toBe("2030-06-30 2030-07-07");
  expect(days({ period: "minute" })).toBe("2030-06-30 2030-06-30");
  expect(days({ window_ms: 86_400_000 })).toBe("2030-06-29 2030-06-30");
});

test("entries identify budgets, and so does a limit on spend without lanes", () => {
  const isBudget = (subject: Resource, isComplete = true) =>
    roleOf(subject, DEFINITIONS, isComplete).isBudget;
  expect(["user:ann", "user", "m/free"].map((name) => isBudget(define(name)))).toEqual([true, false, false]);
  expect(["ten*", "tenant:pro:*", "team:*"].map((match) => isBudget(define("t", { match })))).toEqual([
    true,
    true,
    false,
  ]);
  const capped = define("cap", { limits: { spend_per_day: { ...RATE, cost: "spend" } } });
  const shared = { ...capped, lanes: { web: { weight: 2 } } };
  expect([isBudget(capped), isBudget(shared), isBudget(shared, false)]).toEqual([true, false, true]);
  expect(withoutUsage([{ ...MODELS, usage_days: 1 }, define("user:ann"), capped])).toEqual([capped]);
});

test("empty prices count as none", () => {
  const unpriced = define("m", { prices: {}, usage_days: 0 });
  expect(withoutUsage([unpriced])).toEqual([unpriced]);
});

test("a plan matches no name, and is a budget only through its members", () => {
  const plan = define("user:pro", { instances: 1 });
  expect(templateOf("user:pro", [plan])).toBeUndefined();
  const isBudget = (member: string) =>
    roleOf(plan, [...DEFINITIONS, define(member, { plan: plan.name })], true).isBudget;
  expect([isBudget("tenant:acme"), isBudget("other")]).toEqual([true, false]);
});
