import { expect, test } from "vitest";
import type { Column, Series } from "../src/api/types.ts";
import { Timeline } from "../src/live/timeline.ts";

/** A history from time 0, with 3 grants in each recorded second. */
function steady(stepMs: number, recorded: Column, sampledMs?: number): Timeline {
  const granted = recorded.map((seconds) => seconds && seconds * 3);
  const series = { granted, queue_depth: recorded.map((seconds) => seconds && 0), recorded_s: recorded };
  return new Timeline({
    stepMs,
    endMs: recorded.length * stepMs,
    sinceMs: 0,
    sampledMs,
    series: series as Series,
  });
}

const RANGES = [
  [1_000, 900],
  [10_000, 2_160],
  [300_000, 288],
  [3_600_000, 720],
];

test.each(RANGES)("steps of %i ms: a steady rate has no dip or spike around gaps", (stepMs, length) => {
  const recorded = Array.from({ length }, (_, i) =>
    i % 100 < 40 ? null : 1 + ((i * 37 - 1) % (stepMs / 1_000)),
  );
  const timeline = steady(stepMs, recorded);
  expect(new Set(timeline.rates(timeline.history.series.granted))).toEqual(new Set([null, 3]));
});

test.each(RANGES)("steps of %i ms: a peak of one bucket keeps its height and its time", (stepMs, length) => {
  const timeline = steady(stepMs, Array(length).fill(stepMs / 1_000));
  for (const at of [0, 100, 101, length - 1]) {
    const depth = Array.from({ length }, (_, i) => (i === at ? 41 : 2));
    expect(timeline.points(depth, "most").filter((n) => n !== 2)).toEqual([41]);
    expect(timeline.peak(depth)).toEqual({ value: 41, fromMs: at * stepMs, toMs: (at + 1) * stepMs });
  }
  expect(timeline.peak(Array(length).fill(0))).toBeNull();
  expect(timeline.gaps).toEqual([]);
});

test("gaps include partial buckets, but not the start of the history or the future", () => {
  expect(steady(10_000, [null, 4, 10, 9, null, 2, 10, 7, 10, 3], 93_000).gaps).toEqual([
    { fromMs: 30_000, toMs: 60_000 },
    { fromMs: 70_000, toMs: 80_000 },
  ]);
  expect(steady(10_000, [10, 3], 14_000).gaps).toEqual([{ fromMs: 10_000, toMs: 20_000 }]);
});

test("a series that begins with a burst has the rate of its first ten seconds", () => {
  const timeline = steady(10_000, [null, 1, 10]);
  expect(timeline.rates([null, 5, 0])).toEqual([null, 0.5, 0]);
  expect(timeline.recordedFromMs).toBe(19_000);
});
