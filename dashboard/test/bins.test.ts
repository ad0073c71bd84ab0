import { expect, test } from "vitest";
import { binEnds, binSize, bins, isolated, trailing } from "../src/live/bins.ts";

test("bins are cut at the same seconds, whatever the first of them is", () => {
  expect(bins([1, 2, 3, 4, 5, 6], 3, 0, "mean")).toEqual([2, 5]);
  expect(bins([2, 3, 4, 5, 6, 7], 3, 1, "mean")).toEqual([2.5, 5, 7]);
  expect(binEnds(6, 3, 1, 1_000)).toEqual([3, 6, 7]);
});

test("what is not known stays so, and is no zero", () => {
  expect(bins([null, null, null, null, 8, null], 3, 0, "most")).toEqual([null, 8]);
  expect(bins([1, null], 2, 0, "sum")).toEqual([1]);
});

test("a trailing mean never takes a few buckets for a whole window", () => {
  expect(trailing([null, 4, 0, 2, 6], 2)).toEqual([null, 2, 2, 1, 4]);
  expect(trailing([5, null, 5, 0], 10)).toEqual([0.5, null, 0.5, 0.5]);
});

test("only a value without neighbors is isolated", () => {
  expect(isolated([0, null, 1, 2, null, 3, null, null, 4])).toEqual([0, 5, 8]);
  expect(isolated([1, 2, 3])).toEqual([]);
});

test("a short range keeps every second", () => {
  expect(binSize(60)).toBe(1);
  expect(binSize(900)).toBe(5);
});
