import { expect, test } from "vitest";
import { escapeBidi, parseEscaped } from "../src/words/escape.ts";
import { exactDuration, parseAmount, parseDuration } from "../src/words/input.ts";

test.each([
  ["2000", 2_000],
  [" 2000\n", 2_000],
  ["2000.0", 2_000],
  ["90,000", 90_000],
  ["90,000.00", 90_000],
  ["90_000", 90_000],
  ["90'000", 90_000],
  ["1\u202f000\u202f000", 1_000_000],
  ["\u200e５００", 500],
  ["90k", 90_000],
  ["1.5 M", 1_500_000],
  ["9007199254740992", 2 ** 53],
])("reads the amount %j", (text, value) => {
  expect(parseAmount(text)).toEqual({ value });
});

test.each([
  "",
  "k",
  "0",
  "-1",
  "1.5",
  "2,5",
  "0,500",
  "1 5",
  "1,00,000",
  "1,000 000",
  "0x10",
  "1.0001k",
  "many",
])("rejects the amount %j", (text) => {
  expect(parseAmount(text).error).toContain("whole number");
});

test("names the cause for an ambiguous or oversized amount", () => {
  expect(parseAmount("90.000").error).toContain("ambiguous");
  expect(parseAmount("9007199254740993").error).toContain("2^53");
});

test.each([
  ["0", 0],
  ["250ms", 250],
  ["60 s", 60_000],
  ["1.5s", 1_500],
  [".5 h", 1_800_000],
  ["1.1 s", 1_100],
  ["2min", 120_000],
  ["1H", 3_600_000],
  ["1h30m", 5_400_000],
  ["2 min 5 s", 125_000],
  ["10\u00a0minutes", 600_000],
  ["1,500 ms", 1_500],
  ["31 days", 2_678_400_000],
])("reads the duration %j", (text, value) => {
  expect(parseDuration(text)).toEqual({ value });
});

test.each(["", "s", "-1s", "1,5", "1,5 s", "0,5s", "1h30", "1m30m", "5 s 1 h", "0.5ms", "1 month", "1..5s"])(
  "rejects the duration %j",
  (text) => {
    expect(parseDuration(text).error).toContain("Enter a duration");
  },
);

test("names the cause for a duration without a unit or beyond the maximum", () => {
  expect(parseDuration("60").error).toBe("Add a unit, such as 60 s or 60 min.");
  expect(parseDuration("1M").error).toContain("months");
  for (const text of ["1y", "31d1ms"]) expect(parseDuration(text).error).toBe("The maximum is 31 days.");
});

test("a formatted duration parses to the same value", () => {
  for (const ms of [0, 1, 1_500, 59_999, 90_000, 93_784_005, 2_678_400_000]) {
    expect(parseDuration(exactDuration(ms))).toEqual({ value: ms });
  }
});

test("bidirectional controls are escaped in keys and values, and other text is kept", () => {
  const json = JSON.stringify({ "\u2066k": ["a\\\u202eb", "שלום"] });
  expect(parseEscaped(json)).toEqual({ "\\u{2066}k": ["a\\\\u{202e}b", "שלום"] });
  expect(escapeBidi("a\u202eb")).toBe("a\\u{202e}b");
});
