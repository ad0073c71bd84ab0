// The charts of a resource or a budget: their titles, lines and formats.

import type { Column, Resource } from "../../api/types.ts";
import type { Timeline } from "../../live/timeline.ts";
import type { ChartProps, Line } from "../../ui/chart.tsx";
import type { ColorName } from "../../ui/palette.ts";
import { compact, duration, percent, rate } from "../../words/format.ts";
import { isSpend, money } from "../../words/money.ts";
import { mainLimit } from "../../words/spending.ts";

type Figure = Omit<ChartProps, "times" | "gaps" | "onZoom">;

const LIMIT_COLORS: ColorName[] = ["accent", "warm", "violet", "green", "red"];

const line = (label: string, color: ColorName, values: Column): Line => ({ label, color, values });
const filled = (...args: Parameters<typeof line>): Line => ({ ...line(...args), filled: true });
const wide = (...args: Parameters<typeof line>): Line => ({ ...line(...args), wide: true });

function utilization(timeline: Timeline): Figure {
  const limits = Object.entries(timeline.history.series.quota_utilization ?? {}).sort(([a], [b]) =>
    a < b ? -1 : 1,
  );
  const lines = limits.map(([label, values], i) =>
    line(label, LIMIT_COLORS[i % LIMIT_COLORS.length] ?? "accent", timeline.points(values, "most")),
  );
  const peak = timeline.peak(...limits.map(([, values]) => values));
  return { title: "Utilization", format: percent, floor: 1, lines, peak };
}

export function resourceFigures(timeline: Timeline): Figure[] {
  const { series } = timeline.history;
  const most = (column: Column) => timeline.points(column, "most");
  const rates = (column: Column = [], perSeconds = 1) => timeline.rates(column, perSeconds);
  const rejected = series.rejected.map((n, i) =>
    n === null ? null : n + (series.rejected_as_budget?.[i] ?? 0),
  );

  const queue = [
    filled("waiting", "warm", most(series.queue_depth)),
    line("held", "accent", most(series.held)),
  ];
  const timedOut = timeline.points(series.timed_out ?? [], "sum");
  const timeouts = [filled(`requests per ${duration(timeline.pointMs)}`, "red", timedOut)];
  const throughput = [
    filled("granted", "accent", rates(series.granted)),
    line("rejected or timed out", "red", rates(rejected)),
  ];
  const wait = [
    wide("p99", "violet", most(series.wait_p99_ms)),
    line("p50", "accent", timeline.points(series.wait_p50_ms, "mean")),
  ];
  const load = [
    wide("reserved", "violet", rates(series.load_reserved, 60)),
    filled("used", "accent", rates(series.load_used, 60)),
  ];
  const throttled = [line("429s", "red", rates(series.throttled))];
  // The axis shrinks for long buckets, in which a few events are a very low rate.
  const floor = Math.min(2, 20_000 / timeline.history.stepMs);
  return [
    { title: "Queue", lines: queue, format: compact, floor: 4, peak: timeline.peak(series.queue_depth) },
    { title: "Timeouts", lines: timeouts, format: compact, floor: 4 },
    { title: "Throughput", lines: throughput, format: rate, floor },
    {
      title: "Wait of granted requests",
      lines: wait,
      format: duration,
      floor: 10,
      peak: timeline.peak(series.wait_p99_ms),
    },
    utilization(timeline),
    { title: "Load per minute", lines: load, format: compact, floor: 10 },
    { title: "Provider rejections", lines: throttled, format: rate, floor },
  ];
}

export function budgetFigures(timeline: Timeline, budget: Resource): Figure[] {
  const { series } = timeline.history;
  const [name, limit] = mainLimit(budget);
  const used = [filled(name, "accent", timeline.points(series.quota_used?.[name] ?? [], "most"))];
  const format: Figure["format"] = isSpend(name, limit)
    ? (n) => money(n == null ? null : Math.round(n))
    : compact;
  const rejected = timeline.points(series.rejected_as_budget ?? [], "sum");
  return [
    { title: "Used", lines: used, format, floor: isSpend(name, limit) ? 40_000 : 4 },
    utilization(timeline),
    {
      title: "Rejections",
      lines: [filled(`requests in ${duration(timeline.pointMs)}`, "red", rejected)],
      format: compact,
      floor: 4,
    },
  ];
}
