// A chart with its values as text above it: those under the cursor, or else the latest.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import type { Column } from "../api/types.ts";
import { isolated } from "../live/bins.ts";
import type { Peak } from "../live/timeline.ts";
import type { Span } from "../words/chart-query.ts";
import { interval, moment, tickTime } from "../words/format.ts";
import { selectByDrag } from "./drag.ts";
import { type ColorName, faint, palette } from "./palette.ts";
import { paletteVersion } from "./theme.ts";

export interface Line {
  label: string;
  color: ColorName;
  values: Column;
  filled?: boolean;
  /** Draws a wide, pale line, which stays visible under a later line with the same values. */
  wide?: boolean;
}

export interface ChartProps {
  title: string;
  /** The end of each bucket, in Unix seconds. */
  times: number[];
  lines: Line[];
  /** The spans to shade. */
  gaps: Span[];
  peak?: Peak | null;
  format: (value: number | null | undefined) => string;
  /** The lower bound for the top of the y axis. */
  floor: number;
  onZoom: (span: Span) => void;
}

const HEIGHT = 150;
/** The seconds between time labels. The steps are close together, so that a narrow chart has several labels. */
const LABEL_STEPS = [
  ...[1, 2, 5, 10, 15, 30],
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * 60),
  ...[1, 2, 3, 6, 12, 24, 48, 120, 240].map((hours) => hours * 3_600),
];

export function axisStyle(): uPlot.Axis {
  const colors = palette();
  return {
    stroke: colors["text-3"],
    font: "11px system-ui, sans-serif",
    grid: { stroke: colors.line, width: 1 },
    ticks: { show: false },
  };
}

/** Keeps a chart as wide as its parent. Returns a function that destroys the chart. */
export function fitWidth(chart: uPlot, parent: HTMLElement): () => void {
  const resized = new ResizeObserver(() => {
    if (parent.clientWidth > 0) chart.setSize({ width: parent.clientWidth, height: chart.height });
  });
  resized.observe(parent);
  return () => {
    resized.disconnect();
    chart.destroy();
  };
}

/** Fits the longest label. uPlot passes null before the first layout. */
function axisWidth(_chart: uPlot, labels: string[] | null): number {
  return Math.max(42, ...(labels ?? []).map((label) => 8 + 7 * label.length));
}

function shade(chart: uPlot, gaps: Span[]): void {
  const { ctx, bbox } = chart;
  const x = (ms: number) =>
    Math.min(bbox.left + bbox.width, Math.max(bbox.left, chart.valToPos(ms / 1_000, "x", true)));
  ctx.save();
  ctx.fillStyle = faint(palette()["text-3"], 0.15);
  for (const { fromMs, toMs } of gaps)
    ctx.fillRect(x(fromMs), bbox.top, Math.max(2, x(toMs) - x(fromMs)), bbox.height);
  ctx.restore();
}

function options(
  latest: { current: ChartProps },
  width: number,
  onCursor: (index: number | null) => void,
): uPlot.Options {
  const props = latest.current;
  const colors = palette();
  const axis = axisStyle();
  return {
    width,
    height: HEIGHT,
    // Half of the last time label extends beyond its point.
    padding: [8, 24, 0, 0],
    legend: { show: false },
    cursor: { sync: { key: "resource" }, y: false, points: { size: 6 }, drag: { x: false, y: false } },
    scales: {
      x: { time: true },
      y: { range: (_self, _min, max) => [0, Math.max(props.floor, (max ?? 0) * 1.08)] },
    },
    axes: [
      {
        ...axis,
        grid: { show: false },
        space: 64,
        incrs: LABEL_STEPS,
        size: 28,
        gap: 9,
        values: (_self, splits) => splits.map((second) => tickTime(second * 1_000)),
      },
      { ...axis, size: axisWidth, space: 34, values: (_self, splits) => splits.map(props.format) },
    ],
    series: [
      {},
      ...props.lines.map(
        (line): uPlot.Series => ({
          label: line.label,
          stroke: line.wide ? faint(colors[line.color], 0.5) : colors[line.color],
          width: line.wide ? 5 : 1.5,
          fill: line.filled ? faint(colors[line.color], 0.1) : "transparent",
          points: {
            show: false,
            // A value between two gaps has no line.
            filter: (self, index) => isolated(self.data[index] ?? []),
            size: line.wide ? 7 : 4,
            width: 0,
            fill: line.wide ? faint(colors[line.color], 0.5) : colors[line.color],
          },
        }),
      ),
    ],
    hooks: {
      drawAxes: [(self) => shade(self, latest.current.gaps)],
      setCursor: [(self) => onCursor(self.cursor.idx ?? null)],
    },
  };
}

/** Returns the latest known value of the last points, because the very last may be incomplete. */
function newest(column: Column): number | null {
  return column.slice(-3).findLast((value) => value !== null) ?? null;
}

function highest(column: Column): number | null {
  let most: number | null = null;
  for (const value of column) if (value !== null && (most === null || value > most)) most = value;
  return most;
}

export function Chart(props: ChartProps) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const [cursor, setCursor] = useState<number | null>(null);
  const { times, lines, format, peak } = props;
  const latest = useRef(props);
  latest.current = props;
  const shape = `${lines.map((line) => line.label).join()}|${paletteVersion.value}`;

  useLayoutEffect(() => {
    const parent = box.current;
    if (!parent) return;
    const chart = new uPlot(options(latest, parent.clientWidth, setCursor), data(times, lines), parent);
    plot.current = chart;
    selectByDrag(chart, (span) => latest.current.onZoom(span));
    return fitWidth(chart, parent);
  }, [shape]);

  useEffect(() => {
    plot.current?.setData(data(times, lines));
  }, [times, lines]);

  const at = cursor !== null && cursor < times.length ? cursor : null;
  const said = lines.map(
    (line) => `${line.label}: last ${format(newest(line.values))}, most ${format(highest(line.values))}`,
  );
  return (
    <figure class="chart" role="group" aria-label={props.title}>
      <figcaption>
        <h3>{props.title}</h3>
        <span class="chart-time">
          {at !== null
            ? moment((times[at] ?? 0) * 1_000)
            : peak && `peak ${format(peak.value)}, ${interval(peak.fromMs, peak.toMs)}`}
        </span>
        <ul class="legend">
          {lines.map((line) => (
            <li key={line.label}>
              <span class={`swatch ${line.color}`} aria-hidden="true" />
              {line.label} <b class="num">{format(at !== null ? line.values[at] : newest(line.values))}</b>
            </li>
          ))}
        </ul>
      </figcaption>
      <div ref={box} class="plot" role="img" aria-label={`${props.title}. ${said.join("; ")}.`} />
    </figure>
  );
}

function data(times: number[], lines: Line[]): uPlot.AlignedData {
  return [times, ...lines.map((line) => line.values)];
}
