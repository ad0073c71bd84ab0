import { describe, expect, test } from "vitest";
import { draw } from "../src/ui/spark.tsx";

describe("a small chart", () => {
  test("has a point where the figure changes, and leaves out what is not known", () => {
    const drawing = draw([null, 0, 0, 8, 8]);
    expect(drawing).toEqual({ path: "M240 225H480L720 15H990V270H240", quiet: false });
  });

  test("is a flat line while nothing happens, and nothing when nothing is known", () => {
    expect(draw([0, 0, 0])).toEqual({ path: "M0 225H990V270H0", quiet: true });
    expect(draw([3, null])).toEqual({ path: "", quiet: true });
  });
});
