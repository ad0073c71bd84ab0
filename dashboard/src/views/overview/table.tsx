// One page of the table of resources.

import { useRef } from "preact/hooks";
import type { Overview, OverviewRow } from "../../api/types.ts";
import { cluster } from "../../live/cluster.ts";
import { resourceHref } from "../../router.ts";
import { Meter, Words } from "../../ui/parts.tsx";
import { Spark } from "../../ui/spark.tsx";
import { compact, count, duration, rate } from "../../words/format.ts";
import { textOf } from "../../words/names.ts";
import { budgetWords, reasonOf, STATUS_WORDS, statusOf } from "../../words/overview.ts";
import { useSteadyRows } from "./steady.ts";

const COLUMNS = [
  "Resource",
  "Waiting",
  "Granted",
  "Held",
  "Wait",
  "Rejected",
  "Timeouts",
  "429s",
  "Fullest limit",
];

function Legend() {
  return (
    <ul class="legend status-legend" aria-label="Status colors">
      {Object.entries(STATUS_WORDS).map(([status, words]) => (
        <li key={status}>
          <span class={`dot state-${status}`} aria-hidden="true" />
          {words}
        </li>
      ))}
    </ul>
  );
}

interface CountProps {
  name: string;
  figure: string;
  value: number | undefined;
  /** The class of a value above 0. */
  tone?: string;
  format?: (value: number | undefined) => string;
}

function Count({ name, figure, value, tone = "", format = compact }: CountProps) {
  return (
    <div role="cell" class={`cell-figure ${value ? tone : "zero"}`} data-name={name} data-figure={figure}>
      {value === 0 ? "0" : format(value)}
    </div>
  );
}

/** `placed` is true if the row shows its placement, because the cluster has more than one region. */
function NameCell({ row, placed }: { row: OverviewRow; placed: boolean }) {
  const { name, figures } = row;
  const status = statusOf(row);
  const reason = figures && reasonOf(figures);
  const facts = [
    figures?.is_budget && "budget",
    placed && row.placement,
    figures?.fast_grants && "fast grants",
    figures?.regional_copies && "regional copies",
    !figures && "unknown",
  ]
    .filter(Boolean)
    .join(" · ");
  return (
    <div role="cell" class="cell-name">
      <span
        role="img"
        class={`dot state-${status}`}
        title={STATUS_WORDS[status]}
        aria-label={STATUS_WORDS[status]}
      />
      <a href={resourceHref(name)} title={name}>
        <bdi dir="ltr">{textOf(name)}</bdi>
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
  );
}

function ResourceRow({ row, placed }: { row: OverviewRow; placed: boolean }) {
  const { figures } = row;
  const [depth, granted] = [figures?.queue_depth, figures?.granted_per_s];
  return (
    <div role="row" class="row" data-resource={row.name}>
      <NameCell row={row} placed={placed} />
      <div
        role="cell"
        class={`cell-figure ${depth ? "warm" : "zero"}`}
        data-name="Waiting"
        data-figure="depth"
      >
        {compact(depth)}
        <Spark series={figures?.queue_depth_series} now={depth} tone="warm" />
      </div>
      <div role="cell" class="cell-figure" data-name="Granted" data-figure="rate">
        {figures?.is_budget && !granted ? (
          <span class="muted" title="A budget is charged with the grants of other resources">
            n/a
          </span>
        ) : (
          rate(granted)
        )}
        <Spark series={figures?.granted_series} now={granted} tone="accent" isRate />
      </div>
      <Count name="Held" figure="held" value={figures?.held} />
      <Count name="Wait" figure="wait" value={figures?.wait_ms} format={duration} />
      <Count
        name="Rejected"
        figure="rejected"
        value={figures?.rejected}
        tone={figures && budgetWords(figures) ? "failing" : ""}
      />
      <Count name="Timeouts" figure="timeouts" value={figures?.timed_out} tone="failing" />
      <Count name="429s" figure="throttled" value={figures?.throttled} tone="failing" />
      <Meter
        role="cell"
        name="Fullest limit"
        ratio={figures?.utilization ?? null}
        label={figures?.fullest_limit ?? ""}
      />
    </div>
  );
}

export function Table({ overview }: { overview: Overview }) {
  const body = useRef<HTMLDivElement>(null);
  const rows = useSteadyRows(overview.items, body);
  const placed = Object.keys(cluster.value?.regions ?? {}).length > 1;

  return (
    <>
      <Legend />
      <div class="table">
        <div role="table" aria-label="Resources">
          <div role="rowgroup">
            <div role="row" class="row-head">
              {COLUMNS.map((column) => (
                <span key={column} role="columnheader">
                  {column}
                </span>
              ))}
            </div>
          </div>
          <div role="rowgroup" ref={body}>
            {rows.map((row) => (
              <ResourceRow key={`${row.placement} ${row.name}`} row={row} placed={placed} />
            ))}
          </div>
        </div>
        <p class="note table-foot">
          <span data-figure="shown">
            {count(rows.length)} of {count(overview.matching)} shown.
          </span>{" "}
          Wait (the highest p99, or the oldest waiter), rejections, timeouts and the provider's 429s cover the
          last minute. Only active instances of <a href="#/templates">templates</a> are listed. A search finds
          the others by the exact start of their id.
        </p>
      </div>
    </>
  );
}
