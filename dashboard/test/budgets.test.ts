import { expect, test } from "vitest";
import {
  budgetRanges,
  entryRange,
  entryText,
  isShadow,
  leadsTo,
  rangesToList,
  remainderWords,
} from "../src/words/budgets.ts";
import { limitStats } from "./stats.ts";

const ENTRIES = { budgets: ["tenant:{lane}", "user:root", "all"], shadow_budgets: ["user:{metadata.user}"] };

function listed(lane: string, search: string): string[] {
  const twice = [...budgetRanges(ENTRIES, lane), ...budgetRanges(ENTRIES, lane)];
  return rangesToList(twice, search).map(({ start, isPrefix }) => (isPrefix ? `${start}*` : start));
}

test("each budget is listed once, in name order", () => {
  expect(listed("", "")).toEqual(["all", "tenant:*", "user:*"]);
  expect(listed("acme", "")).toEqual(["all", "tenant:acme", "user:*"]);
});

test("a search takes the start of a name, or of a tenant's id", () => {
  expect(listed("", "tenant:ac")).toEqual(["tenant:ac*"]);
  expect(listed("", "acme")).toEqual(["tenant:acme*", "user:acme*"]);
});

test("a budget that any entry enforces is not a shadow budget", () => {
  const ranges = budgetRanges(ENTRIES, "");
  expect(["user:ann", "user:root", "tenant:a"].filter((name) => isShadow(ranges, name))).toEqual([
    "user:ann",
  ]);
});

test("an entry gives a lane the names that the server gives it", () => {
  const names = (entry: string, lane: string) => {
    const { start, isPrefix } = entryRange(entry, lane);
    return isPrefix ? `${start}*` : start;
  };
  expect(["acme", "default", ""].map((lane) => names("t:{lane=batch}/day", lane))).toEqual([
    "t:acme/day",
    "t:batch/day",
    "t:*",
  ]);
  expect(names("t:{lane=default}", "a:b")).toBe("t:a:b");
  expect(names("m:{lane}:{metadata.user=batch}", "a:%25")).toBe("m:a%253A%2525:*");
  expect(names("m:{metadata.user}:{lane}", "acme")).toBe("m:*");
});

test("an entry's prefix is decoded", () => {
  expect(entryText("org%7C{lane}")).toBe("org|{lane}");
});

test("a remainder is never rounded to zero, and a debt is shown", () => {
  const quota = 1_000_000;
  const words = (cost: string, used: number) =>
    remainderWords("spend_per_day", { kind: "rate", quota, cost }, limitStats(quota, used));
  expect([999_999, quota, 1_300_000].map((used) => words("spend", used))).toEqual([
    "0.000001 left",
    "0.00 left",
    "0.30 over",
  ]);
  expect(words("one", 1)).toBe("999,999 left");
});

test.each([
  ["tenant:{lane}", "tenant:*", true],
  ["tenant:{lane}", "tenant:eu-*", true],
  ["tenant:acme", "tenant:*", true],
  ["team{lane}", "team*", true],
  ["team{lane}", "team1", true],
  ["{lane}", "tenant:*", true],
  ["tenant{lane}", "tenant:*", false],
  ["tenant{lane}", "tenant/acme", false],
  ["tenants:{lane}", "tenant:*", false],
  ["team", "team1", false],
])("the entry %s leads to %s: %s", (entry, name, expected) => {
  expect(leadsTo(entry, { start: name.replace("*", ""), isPrefix: name.endsWith("*") })).toBe(expected);
});
