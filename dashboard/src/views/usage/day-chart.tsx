// Stacked bars by day. The legend has the values of the day under the cursor, or else the totals.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { axisStyle, fitWidth } from "../../ui/chart.tsx";
import { type ColorName, palette } from "../../ui/palette.ts";
import { paletteVersion } from "../../ui/theme.ts";
import type { Layer } from "../../words/daily.ts";
import { shortDay } from "../../words/days.ts";
import { count } from "../../words/format.ts";
import { MILLION, money } from "../../words/money.ts";

interface Props {
  title: string;
  days: string[];
  layers: Layer[];
  isMoney: boolean;
  /** Drawn as a line, unless it is so far above the bars that they would disappear. */
  cap?: number | undefined;
}

const HEIGHT = 190;
/** The largest ratio of a drawn cap to the highest bar. */
const CAP_RATIO_MAX = 20;
const COLORS: ColorName[] = ["accent", "green", "violet", "warm"];
const DAY_STEPS = [1, 2, 7, 14, 28, 56, 112, 224, 448];
/** Whole steps only, because leases, units and millionths have no fractions. */
const VALUE_STEPS = Array.from({ length: 22 }, (_, power) => [1, 2, 5].map((n) => n * 10 ** power)).flat();
const brief = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

const colorOf = (layer: number) => COLORS[layer] ?? "text-3";

/** Returns the top of each layer, and then the cap. Lower layers are drawn over the higher ones. */
function data({ days, layers, cap }: Props): uPlot.AlignedData {
  const tops: number[][] = [];
  for (const { values } of layers)
    tops.unshift(days.map((_, i) => Number(values[i] ?? 0) + (tops[0]?.[i] ?? 0)));
  const line = cap !== undefined && cap <= CAP_RATIO_MAX * Math.max(...(tops[0] ?? [])) ? cap : null;
  return [days.map((_, i) => i), ...tops, days.map(() => line)];
}

function options(
  { days, layers, isMoney }: Props,
  width: number,
  onCursor: (index: number | null) => void,
): uPlot.Options {
  const paths = uPlot.paths.bars?.({ size: [0.7, 56] });
  const bars = layers.map((_, i) => ({
    ...(paths && { paths }),
    fill: palette()[colorOf(i)],
    width: 0,
    points: { show: false },
  }));
  return {
    width,
    height: HEIGHT,
    padding: [8, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, points: { show: false }, drag: { x: false, y: false } },
    scales: {
      x: { time: false, range: () => [-0.5, days.length - 0.5] },
      y: { range: (_self, _min, max) => [0, Math.max(1, max * 1.05)] },
    },
    axes: [
      {
        ...axisStyle(),
        grid: { show: false },
        space: 56,
        size: 24,
        incrs: DAY_STEPS,
        values: (_self, splits) => splits.map((i) => (days[i] ? shortDay(days[i]) : "")),
      },
      {
        ...axisStyle(),
        space: 30,
        size: 60,
        incrs: VALUE_STEPS,
        values: (_self, splits) => splits.map((n) => brief.format(isMoney ? n / Number(MILLION) : n)),
      },
    ],
    series: [
      {},
      ...bars.reverse(),
      { stroke: palette().red, dash: [6, 4], width: 1.5, points: { show: false } },
    ],
    hooks: { setCursor: [(self) => onCursor(self.cursor.idx ?? null)] },
  };
}

export function DayChart(props: Props) {
  const { title, days, layers, isMoney, cap } = props;
  const box = useRef<HTMLDivElement>(null);
  const [cursor, setCursor] = useState<number | null>(null);
  const format = isMoney ? money : count;

  useLayoutEffect(() => {
    const parent = box.current;
    if (!parent) return;
    return fitWidth(new uPlot(options(props, parent.clientWidth, setCursor), data(props), parent), parent);
  }, [layers, cap, paletteVersion.value]);

  return (
    <figure class="day-chart">
      <div ref={box} class="plot" role="img" aria-label={title} />
      <figcaption>
        <ul class="legend">
          <li class="muted num">{cursor === null ? "All days" : days[cursor]}</li>
          {layers.map(({ label, values, total }, i) => (
            <li key={i} class="break">
              <span class={`swatch ${colorOf(i)}`} aria-hidden="true" />
              <bdi>{label}</bdi>{" "}
              <b class="num">
                {format(cursor === null || total === null ? total : (values[cursor] ?? null))}
              </b>
            </li>
          ))}
          {cap !== undefined && (
            <li>
              <span class="swatch red" aria-hidden="true" />
              cap <b class="num">{format(cap)}</b>
            </li>
          )}
        </ul>
      </figcaption>
    </figure>
  );
}
