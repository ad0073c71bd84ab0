// The period of the charts, and buttons that change it without dragging.

import type { Timeline } from "../../live/timeline.ts";
import { HISTORY_MS, moved, type Span } from "../../words/chart-query.ts";
import { period, zoneName } from "../../words/format.ts";

interface Props {
  timeline: Timeline;
  zoom: Span | null;
  /** Null returns to the range. */
  onZoom: (zoom: Span | null) => void;
}

export function ZoomBar({ timeline, zoom, onZoom }: Props) {
  const { endMs } = timeline.history;
  const span = timeline.span.fromMs === timeline.span.toMs && zoom ? zoom : timeline.span;
  const [hasEarlier, hasLater] = [span.fromMs > endMs - HISTORY_MS, span.toMs < endMs];
  // A disabled button would lose the keyboard's focus.
  const button = (label: string, isPossible: boolean, next: Span | null) => (
    <button
      type="button"
      class="button small"
      aria-disabled={!isPossible}
      onClick={() => isPossible && onZoom(next)}
    >
      {label}
    </button>
  );
  return (
    <div class="section-head zoom-bar">
      <p class="num">
        <span data-figure="period">
          {period(span.fromMs, span.toMs)}, {zoneName(span.toMs)}
        </span>
        <span class="muted"> · drag across a chart to zoom</span>
      </p>
      <div class="head-actions" role="group" aria-label="Zoom">
        {button("Earlier", hasEarlier, moved(span, 1, -0.5, endMs))}
        {button("Later", hasLater, moved(span, 1, 0.5, endMs))}
        {button("Zoom in", timeline.canZoomIn, moved(span, 0.5, 0, endMs))}
        {button("Zoom out", hasEarlier || hasLater, moved(span, 2, 0, endMs))}
        {button("Reset", zoom !== null, null)}
      </div>
    </div>
  );
}
