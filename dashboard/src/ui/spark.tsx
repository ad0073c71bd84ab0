// A decorative sparkline of the last minute, beside a number.

import type { Column } from "../api/types.ts";
import { trailing } from "../live/bins.ts";

/** Coordinates are in tenths of a pixel. */
const WIDTH = 960;
const HEIGHT = 240;
const MARGIN = 15;
const OUTSIDE = 30;
/** The minimum scale, so that a single grant does not look like a peak. */
const FLOOR = 4;
const SECONDS = 60;
/** The window of a rate, in seconds. */
const RATE_S = 10;

interface Drawing {
  path: string;
  quiet: boolean;
}

/**
 * Returns the path through the values and around the area below them. Its right and bottom edges are outside
 * the view box, and it is left open so that the left edge is not drawn. It starts after the last unknown value.
 */
export function draw(points: Column): Drawing {
  const first = points.lastIndexOf(null) + 1;
  const known = points.slice(first).map((value) => value ?? 0);
  if (known.length === 0) return { path: "", quiet: true };

  const most = Math.max(FLOOR, ...known);
  const xOf = (i: number) => Math.round(((first + i) * WIDTH) / (points.length - 1));
  const ys = known.map((value) => HEIGHT - MARGIN - Math.round((value / most) * (HEIGHT - 2 * MARGIN)));
  // A run of equal values is one line segment.
  const steps = ys.map((y, i) => (i === 0 || y === ys[i - 1] ? "" : `H${xOf(i - 1)}L${xOf(i)} ${y}`));
  const path = `M${xOf(0)} ${ys[0]}${steps.join("")}H${WIDTH + OUTSIDE}V${HEIGHT + OUTSIDE}H${xOf(0)}`;
  return { path, quiet: !known.some(Boolean) };
}

interface Props {
  /** One value for each second. A resource without activity has none. */
  series: Column | undefined;
  /** The number beside the line. */
  now: number | undefined;
  tone: "warm" | "accent";
  isRate?: boolean;
}

export function Spark({ series, now, tone, isRate }: Props) {
  const points = series ? (isRate ? trailing(series, RATE_S) : series).slice(-SECONDS) : [];
  const { path, quiet } = draw(!series && now === 0 ? [0, 0] : points);
  return (
    <svg
      class={`spark ${tone}`}
      viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
      preserveAspectRatio="none"
      aria-hidden="true"
    >
      <path d={path} class={quiet ? "quiet" : ""} />
    </svg>
  );
}
