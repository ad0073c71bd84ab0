import { useMemo, useState } from "preact/hooks";
import type { Column } from "../../api/types.ts";
import { binEnds, binSize, bins, type Fold, trailing } from "../../live/bins.ts";
import { type History, RANGES, type Range, startsLate, useHistory } from "../../live/history.ts";
import { Chart, type Line } from "../../ui/chart.tsx";
import type { ColorName } from "../../ui/palette.ts";
import { Problem, Segments } from "../../ui/parts.tsx";
import { clockTime, compact, duration, percent, rate } from "../../words/format.ts";
import { fullnessSeries } from "../../words/usage.ts";

/** A line needs a few points. */
const LEAST_BUCKETS = 30;
const RATE_MS = 10_000;
const LIMIT_COLORS: ColorName[] = ["accent", "warm", "violet", "green", "red"];

/** Rates are averaged over 10 s, as in the overview. */
function perSecond(column: Column, stepMs: number): Column {
  return trailing(column, RATE_MS / stepMs).map((n) => (n === null ? null : (n * 1_000) / stepMs));
}

function perMinute(column: Column | undefined, stepMs: number): Column {
  return perSecond(column ?? [], stepMs).map((n) => (n === null ? null : n * 60));
}

interface Figures {
  times: number[];
  depth: Line[];
  throughput: Line[];
  wait: Line[];
  fill: Line[];
  load: Line[];
  throttled: Line[];
}

/** A recently started node has only the end of a range, so the charts start there. */
function knownLength({ series, stepMs, endMs, sinceMs }: History): number {
  const known = Math.ceil((endMs - sinceMs) / stepMs);
  return Math.min(series.queue_depth.length, Math.max(known, LEAST_BUCKETS));
}

function figures(history: History): Figures {
  const { series, stepMs, endMs } = history;
  const length = knownLength(history);
  const size = binSize(length);
  const start = Math.round(endMs / stepMs) - length;
  const folded = (column: Column, how: Fold) => bins(column.slice(-length), size, start, how);
  const line = (label: string, color: ColorName, values: Column): Line => ({ label, color, values });

  const rejected = series.rejected.map((n, i) =>
    n === null ? null : n + (series.rejected_as_budget?.[i] ?? 0),
  );
  const limits = Object.entries(fullnessSeries(series)).sort(([a], [b]) => (a < b ? -1 : 1));
  return {
    times: binEnds(length, size, start, stepMs),
    depth: [
      { ...line("waiting", "warm", folded(series.queue_depth, "last")), filled: true },
      line("held", "accent", folded(series.held, "last")),
    ],
    throughput: [
      { ...line("granted", "accent", folded(perSecond(series.granted, stepMs), "mean")), filled: true },
      line("rejected", "red", folded(perSecond(rejected, stepMs), "mean")),
    ],
    wait: [
      { ...line("p99", "violet", folded(series.wait_p99_ms, "most")), sparse: true, wide: true },
      { ...line("p50", "accent", folded(series.wait_p50_ms, "mean")), sparse: true },
    ],
    load: [
      { ...line("reserved", "violet", folded(perMinute(series.load_reserved, stepMs), "mean")), wide: true },
      { ...line("used", "accent", folded(perMinute(series.load_used, stepMs), "mean")), filled: true },
    ],
    throttled: [line("429s", "red", folded(perSecond(series.throttled ?? [], stepMs), "mean"))],
    fill: limits.map(([label, values], i) =>
      line(label, LIMIT_COLORS[i % LIMIT_COLORS.length] ?? "accent", folded(values, "most")),
    ),
  };
}

// Keep the time range for the next resource.
let remembered: Range = "5m";

export function Charts({ name, region }: { name: string; region: string | undefined }) {
  const [range, setRange] = useState(remembered);
  remembered = range;
  const reader = useHistory(name, range, region);

  const history = reader.history.value;
  const drawn = useMemo(() => (history ? figures(history) : null), [history]);
  return (
    <section class="charts" aria-label="History">
      <div class="section-head">
        <h2>History</h2>
        {history && startsLate(history) && (
          <span class="muted">since this node started, {clockTime(history.sinceMs)}</span>
        )}
        <span class="grow" />
        <Segments name="range" label="Range" value={range} choices={RANGES} onChange={setRange} />
      </div>
      {reader.error.value && !history && <Problem text={reader.error.value} />}
      {reader.unknown.value && !history && (
        <p class="note">
          No history yet: it begins with the first acquire. The busiest 1,000 resources are tracked.
        </p>
      )}
      {drawn && history && (
        <div class="chart-grid">
          <Chart title="Queue" times={drawn.times} lines={drawn.depth} format={compact} floor={4} />
          <Chart title="Throughput" times={drawn.times} lines={drawn.throughput} format={rate} floor={2} />
          <Chart title="Wait" times={drawn.times} lines={drawn.wait} format={duration} floor={10} />
          <Chart title="Utilization" times={drawn.times} lines={drawn.fill} format={percent} floor={1} />
          <Chart title="Load per minute" times={drawn.times} lines={drawn.load} format={compact} floor={10} />
          <Chart
            title="Provider rejections"
            times={drawn.times}
            lines={drawn.throttled}
            format={rate}
            floor={1}
          />
        </div>
      )}
    </section>
  );
}
