// The history of a resource or a budget, in the range that the URL names.

import { useEffect, useMemo, useRef } from "preact/hooks";
import type { Resource } from "../../api/types.ts";
import { type History, startsLate, useHistory } from "../../live/history.ts";
import { Timeline } from "../../live/timeline.ts";
import { chartsHref, route } from "../../router.ts";
import { Chart } from "../../ui/chart.tsx";
import { Problem, Segments } from "../../ui/parts.tsx";
import { type ChartQuery, LONG_RANGES, RANGES, type Range, type Span } from "../../words/chart-query.ts";
import { interval, moment, period, plural } from "../../words/format.ts";
import { budgetFigures, resourceFigures } from "./figures.ts";
import { ZoomBar } from "./zoom-bar.tsx";

interface Props {
  name: string;
  region: string;
  /** The definition, if this is a budget. */
  budget: Resource | undefined;
  /** Only the long ranges include a resource that no longer exists. */
  isGone?: boolean;
}

interface GridProps {
  timeline: Timeline;
  budget: Resource | undefined;
  onZoom: (span: Span) => void;
}

function Grid({ timeline, budget, onZoom }: GridProps) {
  const { times, gaps, figures } = useMemo(() => {
    const isOnlyCharged = budget && !timeline.history.series.granted.some(Boolean);
    const figures = isOnlyCharged ? budgetFigures(timeline, budget) : resourceFigures(timeline);
    return { times: timeline.times, gaps: timeline.gaps, figures };
  }, [timeline, budget]);
  const last = gaps.at(-1);
  if (times.length === 0) return <p class="note">This node has no history for this period.</p>;
  return (
    <>
      <div class="chart-grid">
        {figures.map((figure) => (
          <Chart key={figure.title} times={times} gaps={gaps} onZoom={onZoom} {...figure} />
        ))}
      </div>
      {last && (
        <p class="note" data-figure="gaps">
          Shaded: {plural(gaps.length, "period")} without a complete record, most recently{" "}
          {interval(last.fromMs, last.toMs)}.
        </p>
      )}
    </>
  );
}

function Timeouts({ timeline, onZoom }: Omit<GridProps, "budget">) {
  const column = timeline.history.series.timed_out ?? [];
  const extent = timeline.extent(column);
  if (!extent) return null;
  // The margin shows the queue that came before the timeouts.
  const margin = Math.max(30_000, (extent.toMs - extent.fromMs) / 4, 2 * timeline.history.stepMs);
  const around = { fromMs: extent.fromMs - margin, toMs: extent.toMs + margin };
  const { fromMs, toMs } = timeline.span;
  return (
    <p class="timeouts warning" data-figure="timed-out">
      <span>
        <strong>{plural(timeline.total(column), "request")} timed out</strong> in the queue,{" "}
        {period(extent.fromMs, extent.toMs)}.
      </span>
      {around.toMs - around.fromMs < toMs - fromMs && (
        <button type="button" class="button small" onClick={() => onZoom(around)}>
          Zoom to the timeouts
        </button>
      )}
    </p>
  );
}

/** Keeps the previous charts while another range loads, so that the page does not jump. */
function useTimeline(history: History | null, zoom: Span | null, isLoading: boolean): Timeline | null {
  const shown = useRef<Timeline | null>(null);
  const fresh = useMemo(() => history && new Timeline(history, zoom), [history]);
  if (!isLoading) shown.current = fresh;
  return shown.current;
}

/** The time in which the sections of a page load. */
const LOADING_MS = 5_000;

/** Scrolls to an element, and again whenever the sections around it grow, until the user takes over. */
function keepInView(element: HTMLElement | null): () => void {
  const observer = new ResizeObserver(() => element?.scrollIntoView());
  observer.observe(document.body);
  const listeners = new AbortController();
  const stop = () => {
    observer.disconnect();
    listeners.abort();
  };
  for (const type of ["wheel", "pointerdown", "keydown"]) addEventListener(type, stop, listeners);
  setTimeout(stop, LOADING_MS);
  return stop;
}

export function Charts({ name, region, budget, isGone }: Props) {
  const query: ChartQuery = route.value.view === "resource" ? route.value.charts : { range: "", zoom: null };
  const choices = isGone ? LONG_RANGES : RANGES;
  const range = choices.find(({ value }) => value === query.range)?.value ?? (isGone ? "24h" : "5m");
  const { history, error, isUnknown } = useHistory(name, query.zoom ?? range, region);
  const isLoading = !history && !error && !isUnknown;
  const timeline = useTimeline(history, query.zoom, isLoading);
  const show = (next: ChartQuery) => {
    location.hash = chartsHref(name, next);
  };
  const onZoom = (zoom: Span | null) => show({ range: query.range, zoom });

  // A link with a range is a link to the charts.
  const section = useRef<HTMLElement>(null);
  useEffect(() => (query.range || query.zoom ? keepInView(section.current) : undefined), []);

  return (
    <section ref={section} class="charts" aria-label="History" aria-busy={isLoading}>
      <div class="section-head">
        <h2>History</h2>
        {history && !query.zoom && startsLate(history) && (
          <span class="muted">recorded since {moment(history.sinceMs)}</span>
        )}
        <span class="grow" />
        <Segments<Range>
          name="range"
          label="Range"
          value={query.zoom ? null : range}
          choices={choices}
          onChange={(chosen) => show({ range: chosen, zoom: null })}
        />
      </div>
      {error && !history && <Problem text={error} />}
      {isUnknown && (
        <p class="note">
          No history in this range. It begins with the first request, and covers up to 1,000 resources and
          1,000 instances of each placement.
        </p>
      )}
      {timeline && (
        <>
          <ZoomBar timeline={timeline} zoom={query.zoom} onZoom={onZoom} />
          <Timeouts timeline={timeline} onZoom={onZoom} />
          <Grid timeline={timeline} budget={budget} onZoom={onZoom} />
        </>
      )}
    </section>
  );
}
