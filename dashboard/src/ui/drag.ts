// Selects a period of a chart by dragging. uPlot's own selection works only with a mouse.

import type uPlot from "uplot";
import type { Span } from "../words/chart-query.ts";

/** A shorter drag is a click or a tap. */
const DRAG_PX_MIN = 8;

export function selectByDrag(chart: uPlot, onSelect: (span: Span) => void): void {
  const { over } = chart;
  let start: number | null = null;
  const position = ({ clientX }: PointerEvent) =>
    Math.max(0, Math.min(over.clientWidth, clientX - over.getBoundingClientRect().left));
  const mark = (left: number, width: number) =>
    chart.setSelect({ left, width, top: 0, height: over.clientHeight }, false);
  const clear = () => {
    start = null;
    mark(0, 0);
  };

  over.addEventListener("pointerdown", (event) => {
    if (event.button !== 0 || !event.isPrimary) return;
    start = position(event);
    over.setPointerCapture(event.pointerId);
  });
  over.addEventListener("pointermove", (event) => {
    if (start !== null) mark(Math.min(start, position(event)), Math.abs(position(event) - start));
  });
  over.addEventListener("pointerup", (event) => {
    const [from, to] = [start ?? position(event), position(event)];
    clear();
    if (Math.abs(to - from) < DRAG_PX_MIN) return;
    const time = (x: number) => chart.posToVal(x, "x") * 1_000;
    onSelect({ fromMs: time(Math.min(from, to)), toMs: time(Math.max(from, to)) });
  });
  // Otherwise a quick drag counts as a fling, and Chromium ignores the next tap.
  over.addEventListener("touchmove", (event) => {
    if (chart.select.width >= DRAG_PX_MIN && event.cancelable) event.preventDefault();
  });
  // The browser cancels a touch that scrolls the page.
  over.addEventListener("pointercancel", clear);
}
