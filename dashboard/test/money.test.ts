import { expect, test } from "vitest";
import type { Limit, LogEvent, ResourceStats } from "../src/api/types.ts";
import { exampleLoad } from "../src/views/resource/use-it.tsx";
import { blocking, plain } from "../src/words/blocks.ts";
import { decisionWords } from "../src/words/decisions.ts";
import { parseMoney } from "../src/words/input.ts";
import { alignedMoney, money, withCurrency } from "../src/words/money.ts";

const cap: Limit = {
  kind: "rate",
  algorithm: "token_bucket",
  quota: 1_500_000_001,
  burst: 2_125_000,
  window_ms: 60_000,
  cost: "spend",
};

test.each([
  [0, "0.00"],
  [1, "0.000001"],
  [7_500, "0.0075"],
  [2_504_999, "2.504999"],
  [999_995_000, "999.995"],
  [2 ** 53 - 1, "9,007,199,254.740991"],
])("%d millionths are %s", (millionths, text) => {
  expect(money(millionths)).toBe(text);
});

test("the amounts of a column have the same number of decimals", () => {
  const column = [1_200_000_000n, 7_500n, null];
  expect(column.map(alignedMoney(column))).toEqual(["1,200.0000", "0.0075", "–"]);
});

test("parses money exactly", () => {
  const texts = ["100", " 2.50 ", "1.005", "0.000001", "9007199254.740992"];
  expect(texts.map((text) => parseMoney(text).value)).toEqual([1e8, 2_500_000, 1_005_000, 1, 2 ** 53]);
});

test.each(["", ".", "0", "-1", "$5", "1,500", "1e3", "5k", "1.2.3", "0.0000001", "9007199254.740993"])(
  "rejects %j as money",
  (text) => {
    expect(parseMoney(text)).toEqual({ error: expect.any(String) });
  },
);

test("a wait for a limit on spend is explained in currency", () => {
  const stats = {
    head: { violated: ["spend_per_minute"], needs: { spend_per_minute: 500_000 } },
    limits: {
      spend_per_minute: { quota: cap.quota, capacity: cap.burst, used: 2_000_000, remaining: 125_000 },
    },
  } as unknown as ResourceStats;
  expect(blocking(stats, { spend_per_minute: cap }).map(plain)).toEqual([
    "The burst of `spend_per_minute` is full: 2.00 of 2.125 used, 0.50 needed next",
  ]);
});

test("decisions name the budget and the spend", () => {
  const words = (event: Partial<LogEvent>) => decisionWords(event as LogEvent, { spend_per_minute: cap });
  expect(words({ kind: "rejected", reason: "paused", budget: "t:a%7C1" })).toBe("paused, budget t:a|1");
  expect(words({ kind: "released", used: 0, spend: 0 })).toBe("used 0, spend 0.00");
  expect(words({ kind: "expired", spend: 7_500 })).toBe("spend 0.0075");
  expect(words({ kind: "usage_set", limit: "spend_per_minute", used: 2_000_000 })).toBe(
    "spend_per_minute set to 2.00 used",
  );
});

test("the example load has only parts with a price", () => {
  const load = (prices: Record<string, number>) => exampleLoad({ limits: {} }, prices);
  expect(load({ input: 1, cache_read: 1, output: 1, one: 1 })).toEqual({ input: 100, output: 100 });
  expect(load({ load: 0 })).toBe(1);
  expect(load({ one: 5 })).toBe(0);
});

test("only money that the server would take for a mistake is sent as currency", () => {
  const current = { spend_per_day: { kind: "rate", quota: 1, cost: "spend" } } as const;
  const limits = { spend_per_day: { quota: 99_999, burst: 100_000 }, rpm: { quota: 5 }, old: null };
  expect(withCurrency({ limits, prices: { input: 999, output: 1_000, load: 0 } }, current)).toEqual({
    limits: { ...limits, spend_per_day: { quota: "0.099999", burst: 100_000 } },
    prices: { input: "0.000999", output: 1_000, load: 0 },
  });
});
