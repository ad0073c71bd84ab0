import { expect, test } from "vitest";
import { allows } from "../src/words/scopes.ts";

function words(length: number): string[] {
  return length === 0 ? [""] : ["", ...words(length - 1).flatMap((word) => [..."ab*"].map((c) => c + word))];
}

test("a scope allows the names that a regular expression of its pattern matches", () => {
  for (const pattern of words(4).filter(Boolean)) {
    const key = { scopes: [{ action: "resources" as const, resources: [pattern] }] };
    const oracle = new RegExp(`^${pattern.replaceAll("*", ".*")}$`);
    const names = words(4);
    expect(names.filter((name) => allows(key, "resources", name))).toEqual(
      names.filter((name) => oracle.test(name)),
    );
    expect(names.some((name) => allows(key, "read", name))).toBe(false);
  }
});
