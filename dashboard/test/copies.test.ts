import { expect, test } from "vitest";
import { overdueWords } from "../src/words/copies.ts";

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
