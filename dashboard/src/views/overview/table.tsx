// The table of resources. Only the visible rows are rendered.

import type { RefObject } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { type Failure, INSTANCE_ROWS_MAX, type Row } from "../../live/board.ts";
import { clock } from "../../live/clock.ts";
import { cluster } from "../../live/cluster.ts";
import { arrange, type Filter, type Sort, stateOf } from "../../live/order.ts";
import type { Overview } from "../../live/overview.ts";
import { FOUND_MAX } from "../../live/search.ts";
import { tick } from "../../live/ticker.ts";
import { resourceHref } from "../../router.ts";
import { Empty, Meter, Words } from "../../ui/parts.tsx";
import { Spark } from "../../ui/spark.tsx";
import { useMedia, useWindowRange } from "../../ui/virtual.ts";
import { briefly, pauseWords } from "../../words/blocks.ts";
import { compact, count, duration, rate } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";
import { IdleLinks } from "../templates/idle-links.tsx";

/** Must match the style sheet. */
const ROW = 56;
const ROW_NARROW = 168;
/** Rows are reordered only at this interval, because moving rows are hard to read. */
const REORDER_MS = 2_000;

const STATE_WORDS = {
  paused: "Paused",
  failing: "Timeouts, provider 429s or budget rejections in the last minute",
  waiting: "Requests are waiting",
  full: "Full",
  busy: "In use",
  idle: "Idle",
  unknown: "Unknown",
};

function Legend() {
  return (
    <ul class="legend status-legend" aria-label="Status colors">
      {(["failing", "paused", "waiting", "full", "busy", "idle"] as const).map((status) => (
        <li key={status}>
          <span class={`dot state-${status}`} aria-hidden="true" />
          {STATE_WORDS[status]}
        </li>
      ))}
    </ul>
  );
}

interface FailureProps {
  row: Row;
  kind: Failure;
  name: string;
  second: number;
}

function FailureCell({ row, kind, name, second }: FailureProps) {
  const failures = row.failures(kind, second);
  const tone = kind !== "rejected" || row.budgetWords(second) ? "failing" : "";
  return (
    <div role="cell" class={`cell-figure ${failures ? tone : "zero"}`} data-name={name} data-figure={kind}>
      {compact(failures)}
    </div>
  );
}

interface RowProps {
  row: Row;
  index: number;
  height: number;
  /** True if the row shows its placement, because the cluster has more than one. */
  placed: boolean;
}

/** A row has few elements and no state, because fast scrolling renders hundreds of rows per second. */
function ResourceRow({ row, index, height, placed }: RowProps) {
  const now = clock.now();
  const state = stateOf(row, now);
  const second = Math.floor(now / 1_000);
  const granted = row.rate(second);
  const waitMs = row.waitMs(second);
  const blocked = state === "waiting" && row.head ? briefly(row.head, row.utilization?.ratio) : null;
  const budget = row.budgetWords(second);
  const reason = row.paused ? [pauseWords(row.paused, 0)] : (blocked ?? (budget ? [budget] : null));
  const facts = [
    row.isBudget && "budget",
    placed && row.placement,
    row.spec?.grants === "fast" && "fast grants",
    row.spec?.regional_copies && "regional copies",
  ]
    .filter(Boolean)
    .join(" · ");
  const status = row.paused ? "paused" : row.isFailing(second) ? "failing" : state;
  return (
    <div
      role="row"
      class="row"
      aria-rowindex={index + 2}
      data-resource={row.name}
      style={{ transform: `translateY(${index * height}px)` }}
    >
      <div role="cell" class="cell-name">
        <span
          role="img"
          class={`dot state-${status}`}
          title={STATE_WORDS[status]}
          aria-label={STATE_WORDS[status]}
        />
        <a href={resourceHref(row.name)} title={row.name}>
          <bdi dir="ltr">{textOf(row.name)}</bdi>
        </a>
        {(facts || reason) && (
          <span class="place">
            {facts}
            {reason && (
              <span class="warm">
                {facts && " · "}
                <Words of={reason} />
              </span>
            )}
          </span>
        )}
      </div>
      <div
        role="cell"
        class={`cell-figure ${row.depth ? "warm" : "zero"}`}
        data-name="Waiting"
        data-figure="depth"
      >
        {compact(row.depth)}
        <Spark row={row} figure="depth" tone="warm" />
      </div>
      <div role="cell" class="cell-figure" data-name="Granted" data-figure="rate">
        {row.isBudget && !granted ? (
          <span class="muted" title="A budget is charged with the grants of other resources">
            n/a
          </span>
        ) : (
          rate(granted)
        )}
        <Spark row={row} figure="granted" tone="accent" />
      </div>
      <div role="cell" class={`cell-figure ${row.held ? "" : "zero"}`} data-name="Held" data-figure="held">
        {compact(row.held)}
      </div>
      <div role="cell" class={`cell-figure ${waitMs ? "" : "zero"}`} data-name="Wait" data-figure="wait">
        {waitMs === 0 ? "0" : duration(waitMs)}
      </div>
      <FailureCell row={row} kind="rejected" name="Rejected" second={second} />
      <FailureCell row={row} kind="timeouts" name="Timeouts" second={second} />
      <FailureCell row={row} kind="throttled" name="429s" second={second} />
      <Meter
        role="cell"
        name="Fullest limit"
        ratio={row.utilization?.ratio ?? (row.depth === 0 && row.held === 0 ? 0 : null)}
        label={row.utilization?.name ?? ""}
      />
    </div>
  );
}

interface Props {
  overview: Overview;
  filter: Filter;
  sort: Sort;
  loading: boolean;
}

/** Returns the sorted rows. The order is frozen while the pointer or the focus is in the list. */
function useArranged({ overview, filter, sort, loading }: Props, body: RefObject<HTMLElement | null>): Row[] {
  const { board } = overview;
  const last = useRef({ at: 0, shape: -1 });
  const [version, setVersion] = useState(0);
  const now = tick.value;

  useEffect(() => {
    // A click must hit the row that was under the pointer when the button went down.
    if (body.current?.matches(":active")) return;
    const reshaped = board.shape !== last.current.shape;
    const held = body.current?.matches(":hover, :focus-within");
    const due = performance.now() - last.current.at > REORDER_MS && !held;
    if (!reshaped && !due) return;
    last.current = { at: performance.now(), shape: board.shape };
    setVersion((old) => old + 1);
  }, [now]);

  return useMemo(
    () => arrange(board.byName, filter, sort, clock.now()),
    [board, filter, sort, version, loading],
  );
}

/** Row elements are reused for other resources, so the focus has to follow its resource or be dropped. */
function useFocusKept(body: RefObject<HTMLDivElement | null>): void {
  const resourceOf = (element: Element | null) =>
    element?.closest<HTMLElement>("[data-resource]")?.dataset.resource;
  // Record the focused resource before the rows change, because its row may be removed.
  const active = document.activeElement;
  const focused = body.current?.contains(active) ? resourceOf(active) : undefined;

  useLayoutEffect(() => {
    const now = document.activeElement;
    if (focused === undefined || resourceOf(now) === focused) return;
    const links = [...(body.current?.querySelectorAll("a") ?? [])];
    const own = links.find((link) => resourceOf(link) === focused);
    if (own) own.focus({ preventScroll: true });
    else if (now instanceof HTMLElement) now.blur();
  });
}

export function Table({ overview, filter, sort, loading }: Props) {
  const body = useRef<HTMLDivElement>(null);
  const narrow = useMedia("(max-width: 920px)");
  const height = narrow ? ROW_NARROW : ROW;
  useFocusKept(body);
  const rows = useArranged({ overview, filter, sort, loading }, body);
  const { first, end } = useWindowRange(body, height, rows.length);
  const shown = rows.slice(first, end);
  const placed = Object.keys(cluster.value?.regions ?? {}).length > 1;
  overview.visible = shown
    .filter((row) => row.depth !== null || overview.region || overview.board.needsStats(row))
    .map((row) => row.name);

  return (
    <>
      <Legend />
      <div class="table">
        <div role="table" aria-label="Resources" aria-rowcount={rows.length + 1}>
          <div role="rowgroup">
            <div role="row" class="row-head" aria-rowindex={1}>
              <span role="columnheader">Resource</span>
              <span role="columnheader">Waiting</span>
              <span role="columnheader">Granted</span>
              <span role="columnheader">Held</span>
              <span role="columnheader">Wait</span>
              <span role="columnheader">Rejected</span>
              <span role="columnheader">Timeouts</span>
              <span role="columnheader">429s</span>
              <span role="columnheader">Fullest limit</span>
            </div>
          </div>
          <div role="rowgroup" ref={body} class="rows" style={{ height: `${rows.length * height}px` }}>
            {shown.map((row, i) => (
              <ResourceRow key={i} row={row} index={first + i} height={height} placed={placed} />
            ))}
          </div>
        </div>
        {rows.length === 0 && (
          <Empty title="No resource matches">
            <p>Search for something else, or show all regions and states.</p>
            <IdleLinks prefixes={overview.board.prefixes} text={filter.text} />
          </Empty>
        )}
        <p class="note table-foot">
          {count(rows.length)} of {count(overview.board.rows.size)} shown. Wait (the highest p99, or the
          oldest waiter), rejections, timeouts and the provider's 429s cover the last minute.
          {shown.some((row) => row.depth === null) &&
            " A dash means unknown: the region is unreachable, or tracks only busier resources."}
          {overview.board.prefixes.size > 0 && (
            <>
              {" "}
              Only active instances of <a href="#/templates">templates</a> are listed, up to{" "}
              {count(INSTANCE_ROWS_MAX)}. A search adds up to {FOUND_MAX} others by the exact start of their
              id.
            </>
          )}
        </p>
      </div>
    </>
  );
}
