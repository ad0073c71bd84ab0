import { afterEach, expect, test, vi } from "vitest";
import { readPages } from "../src/api/pages.ts";
import type { DailyUsage } from "../src/api/types.ts";
import { parseRoute, usageHref } from "../src/router.ts";
import {
  chartDays,
  chartLayers,
  dimensionWords,
  estimateWords,
  groupRows,
  sumOf,
  unpricedWords,
} from "../src/words/daily.ts";
import { commonRanges, completeRange } from "../src/words/days.ts";
import { usageCsv } from "../src/words/usage-csv.ts";
import { filterError, parseUsageQuery } from "../src/words/usage-query.ts";

function row(more: Partial<DailyUsage>): DailyUsage {
  return {
    day: "2028-02-28",
    resource: "m",
    lane: "a",
    leases: 1,
    used: 10,
    dimensions: {},
    estimated: 0,
    ...more,
  };
}

afterEach(() => vi.unstubAllGlobals());

test("sums are exact beyond 2^53, and unpriced usage differs from free usage", () => {
  expect(sumOf([row({ spend: 2 ** 53 }), row({ spend: 1 }), row({})]).spend).toBe(2n ** 53n + 1n);
  expect(sumOf([row({})]).spend).toBeNull();
  expect(sumOf([row({ spend: 0 })]).spend).toBe(0n);
});

test("the estimated spend of a sum is unknown if any row with spend lacks it", () => {
  const known = row({ spend: 5_000_000, estimated_spend: 2_000_000 });
  expect(estimateWords(sumOf([known, row({}), known]))).toBe("4.00");
  expect(estimateWords(sumOf([known, row({ spend: 1 }), known]))).toBe("unknown");
});

test("groups are ordered by the measure, and days by date", () => {
  const rows = [
    row({ spend: 1 }),
    row({ resource: "n", day: "2028-02-29" }),
    row({ lane: "__proto__", spend: 5 }),
  ];
  expect(groupRows(rows, "both", "spend").map(({ key }) => key)).toEqual(["__proto__ m", "a m", "a n"]);
  expect(groupRows(rows, "lane", "used")).toMatchObject([{ key: "a", used: 20n }, { used: 10n }]);
  expect(groupRows(rows, "day", "used").map(({ key }) => key)).toEqual(["2028-02-29", "2028-02-28"]);
});

test("the largest dimensions are named, and the others counted", () => {
  const rows = [
    row({ dimensions: { a: 1, b: 2, c: 3, d: 4, constructor: 5 } }),
    row({ dimensions: { a: 9 } }),
  ];
  expect(dimensionWords(rows)).toBe("a 10, constructor 5, d 4, c 3, 1 more");
});

test("each missing price is named once", () => {
  const rows = [row({ unpriced: ["searches"] }), row({}), row({ unpriced: ["flex_input", "searches"] })];
  expect([unpricedWords(rows), unpricedWords([row({})])]).toEqual(["flex_input, searches", ""]);
});

test("the CSV file has each group's spend with six decimals", () => {
  const rows = [
    row({ spend: 7_500, estimated_spend: 1 }),
    row({ spend: 2_000_000, estimated_spend: 0 }),
    row({ lane: "b" }),
  ];
  expect(usageCsv(rows, ["lane"]).split("\n")).toEqual([
    "lane,leases,estimated,used,spend,estimated_spend",
    "a,2,0,20,2.007500,0.000001",
    "b,1,0,10,,",
    "",
  ]);
});

test("the chart has days without usage, and one layer for all small lanes", () => {
  const rows = [1, 2, 3, 4, 5, 6].map((used) => row({ lane: `u%7C${used}`, used }));
  const days = chartDays(rows, { from: "2028-02-28", to: "2028-03-01" });
  const layers = chartLayers(rows, days, "lane", "used");
  expect(layers.map(({ label }) => label)).toEqual(["u|6", "u|5", "u|4", "u|3", "2 more lanes"]);
  expect(layers.at(-1)).toMatchObject({ values: [3n, 0n, 0n], total: 3n });
});

test("a range of centuries does not become a bar for each day", () => {
  const always = { from: "1970-01-01", to: "9999-12-31" };
  expect(chartDays([row({}), row({ day: "2028-03-01" })], always)).toHaveLength(3);
  expect(chartDays([row({}), row({ day: "2999-01-01" })], always)).toHaveLength(2);
});

test("default dates follow the UTC month", () => {
  const now = Date.parse("2028-01-31T23:59:00Z");
  const range = (from: string, to: string) => Object.values(completeRange({ from, to }, now));
  expect(range("", "")).toEqual(["2028-01-01", "2028-01-31"]);
  expect(range("2027-05-05", "")).toEqual(["2027-05-05", "2028-01-31"]);
  expect(range("", "2027-05-05")).toEqual(["2027-05-01", "2027-05-05"]);
  expect(commonRanges(now)).toMatchObject({
    "7 days": { from: "2028-01-25", to: "2028-01-31" },
    "Last month": { from: "2027-12-01", to: "2027-12-31" },
  });
});

test("the query survives the URL", () => {
  const query = parseUsageQuery("?lane=a+b|1&prefix=x/y=&by=day&show=nonsense");
  expect(query).toMatchObject({ lane: "a+b%7C1", prefix: "x/y=", by: "day", show: "" });
  expect(parseRoute(usageHref(query))).toEqual({ view: "usage", query });
});

test.each([
  [{}, /^$/],
  [{ from: "2027-02-29" }, /From is not/],
  [{ to: "soon" }, /To is not/],
  [{ from: "2028-03-01" }, /not be after/],
  [{ prefix: "openai/*" }, /without wildcards/],
  [{ lane: "100%" }, /lane/],
])("validates the filter %j", (more, error) => {
  expect(filterError({ from: "2028-02-29", to: "2028-02-29", prefix: "", lane: "", ...more })).toMatch(error);
});

test("a list stops at its bound, and remembers a region that one page lacked", async () => {
  const pages = [
    { items: [1], next_cursor: "1", unreachable: ["us"], warnings: ["gap"] },
    { items: [], next_cursor: "2" },
    { items: [2], next_cursor: null },
  ];
  vi.stubGlobal("fetch", async (url: string) =>
    Response.json(pages[Number(/cursor=(\d)/.exec(url)?.[1] ?? 0)]),
  );
  const read = (pagesMax: number) =>
    readPages("/v1/usage", {}, { pagesMax, signal: new AbortController().signal });
  expect(await read(2)).toEqual({ items: [1], truncated: true, unreachable: ["us"], warnings: ["gap"] });
  expect(await read(3)).toEqual({ items: [1, 2], truncated: false, unreachable: ["us"], warnings: ["gap"] });
});
