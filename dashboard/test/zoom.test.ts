import { expect, test } from "vitest";
import type { Series } from "../src/api/types.ts";
import { Timeline } from "../src/live/timeline.ts";
import { chartSearch, moved, parseChartQuery, rangeOf } from "../src/words/chart-query.ts";

const HOUR_MS = 3_600_000;

test("a range and a zoom survive the URL, and invalid ones are ignored", () => {
  const zoom = { fromMs: Date.UTC(2026, 2, 3, 2), toMs: Date.UTC(2026, 2, 3, 2, 30) };
  const search = "?range=24h&from=2026-03-03T02:00:00Z&to=2026-03-03T02:30:00Z";
  expect(chartSearch({ range: "24h", zoom })).toBe(search);
  expect(parseChartQuery(search)).toEqual({ range: "24h", zoom });
  expect(parseChartQuery("?from=2026-03-03T03:00+01:00&to=2026-03-03T02:30Z").zoom).toEqual(zoom);
  for (const wrong of ["", "?range=2y", "?from=2026-03-03&to=x", "?from=2026-03-04&to=2026-03-03"])
    expect(parseChartQuery(wrong)).toEqual({ range: "", zoom: null });
});

test("a zoom reads the shortest range that contains it, and never moves into the future", () => {
  const ranges = [0.1, 5, 9, 25, 9_000].map((hours) => rangeOf({ fromMs: -hours * HOUR_MS, toMs: 0 }, 0));
  expect(ranges).toEqual(["15m", "6h", "24h", "7d", "30d"]);
  expect(moved({ fromMs: 40, toMs: 80 }, 0.5, 0, 100)).toEqual({ fromMs: 50, toMs: 70 });
  expect(moved({ fromMs: 50, toMs: 90 }, 2, 0, 100)).toEqual({ fromMs: 20, toMs: 100 });
});

test("a zoom shows every bucket that it touches, and counts no others unless it is tiny", () => {
  const column = Array.from({ length: 900 }, (_, i) => i + 1);
  const series = { granted: column, queue_depth: column } as Series;
  const history = { stepMs: 1_000, endMs: 900_000, sinceMs: 0, series };
  for (let fromMs = -20_000; fromMs < 920_000; fromMs += 7_300) {
    for (const length of [100, 6_000, 500_000]) {
      const toMs = fromMs + length;
      const timeline = new Timeline(history, { fromMs, toMs });
      const touched = column.filter((end) => end * 1_000 > fromMs && (end - 1) * 1_000 < toMs);
      const points = timeline.points(column, "sum");
      expect(points.length).toBe(timeline.times.length);
      expect(points.reduce<number>((sum, n) => sum + (n ?? 0), 0)).toBe(timeline.total(column));
      if (touched.length > 0 && touched.length < 5) {
        expect(points).toHaveLength(5);
        expect(points).toEqual(expect.arrayContaining(touched));
      } else {
        expect(timeline.total(column)).toBe(touched.reduce((sum, n) => sum + n, 0));
        expect(timeline.peak(column)?.value).toBe(touched.at(-1));
      }
    }
  }
});
