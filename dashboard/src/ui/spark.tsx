// A decorative sparkline beside a number.
//
// It uses an SVG path, because creating and destroying sixty canvases would dominate the cost of scrolling a
// long list.

import { useEffect, useRef } from "preact/hooks";
import type { Row } from "../live/board.ts";
import { clock } from "../live/clock.ts";

/**
 * Coordinates are in tenths of a pixel, because integers are fast to format and a list updates sixty charts
 * at once.
 */
const WIDTH = 960;
const HEIGHT = 240;
const MARGIN = 15;
const OUTSIDE = 30;
/** The minimum scale, so that a single grant does not look like a peak. */
const FLOOR = 4;
const values = new Float32Array(60);

interface Drawing {
  path: string;
  quiet: boolean;
}

/**
 * Returns the path through the values and around the area below them. Its right and bottom edges are outside
 * the view box, and it is left open so that the left edge is not drawn. Leading unknown values are skipped.
 */
export function draw(points: Float32Array): Drawing {
  let most = FLOOR;
  let quiet = true;
  for (const value of points) {
    if (value > most) most = value;
    if (value > 0) quiet = false;
  }

  const xOf = (i: number) => Math.round((i * WIDTH) / (points.length - 1));
  const yOf = (value: number) => HEIGHT - MARGIN - Math.round((value / most) * (HEIGHT - 2 * MARGIN));
  const first = points.findIndex((value) => !Number.isNaN(value));
  if (first < 0) return { path: "", quiet };

  let y = yOf(points[first] as number);
  let path = `M${xOf(first)} ${y}`;
  for (let i = first + 1; i < points.length; i++) {
    const next = yOf(points[i] as number);
    if (next === y) continue;
    // A run of equal values is one line segment.
    path += `H${xOf(i - 1)}L${xOf(i)} ${next}`;
    y = next;
  }
  return { path: `${path}H${WIDTH + OUTSIDE}V${HEIGHT + OUTSIDE}H${xOf(first)}`, quiet };
}

interface Props {
  row: Row;
  figure: "depth" | "granted";
  tone: "warm" | "accent";
}

export function Spark({ row, figure, tone }: Props) {
  const path = useRef<SVGPathElement>(null);
  const drawn = useRef("");

  // Draw after the row has been painted. Drawing both in one frame would make scrolling stutter.
  useEffect(() => {
    if (row.hasRing && row.depth !== null)
      row.ring.copy(figure, row.windowEnd(Math.floor(clock.now() / 1_000)) - 1, values);
    else values.fill(row.depth === null ? Number.NaN : 0);
    const drawing = draw(values);
    // Most rows have not changed since the last tick.
    if (drawing.path === drawn.current) return;
    drawn.current = drawing.path;
    path.current?.setAttribute("d", drawing.path);
    path.current?.setAttribute("class", drawing.quiet ? "quiet" : "");
  });

  return (
    <svg
      class={`spark ${tone}`}
      viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
      preserveAspectRatio="none"
      aria-hidden="true"
    >
      <path ref={path} />
    </svg>
  );
}
