// Daily usage and the budgets. A report can take many requests, so it is read on demand and not polled.

import { useMemo, useState } from "preact/hooks";
import { readDefinitions } from "../../live/budgets.ts";
import { useLoaded } from "../../live/loaded.ts";
import { showUsage } from "../../router.ts";
import { ScopeNote } from "../../ui/key-button.tsx";
import { Problem, Segments } from "../../ui/parts.tsx";
import { commonRanges, completeRange } from "../../words/days.ts";
import { moment } from "../../words/format.ts";
import { filterError, type UsageFilter, type UsageQuery } from "../../words/usage-query.ts";
import { Budgets } from "./budgets.tsx";
import { Filters } from "./filters.tsx";
import { Report } from "./report.tsx";

interface ResultsProps {
  query: UsageQuery;
  filter: UsageFilter;
  refreshes: number;
}

function Results({ query, filter, refreshes }: ResultsProps) {
  const definitions = useLoaded((signal) => readDefinitions(filter.prefix, signal), [refreshes]);
  return (
    <>
      <ScopeNote others="usage and budgets" />
      <Report query={query} filter={filter} refreshes={refreshes} definitions={definitions.value} />
      <Budgets query={query} definitions={definitions} />
    </>
  );
}

export function UsagePage({ query }: { query: UsageQuery }) {
  const [refreshes, setRefreshes] = useState(0);
  const now = Date.now();
  const filter = { ...completeRange(query, now), prefix: query.prefix, lane: query.lane };
  const filterKey = JSON.stringify(filter);
  const readAt = useMemo(() => now, [filterKey, refreshes]);
  const error = filterError(filter);
  const ranges = commonRanges(now);
  const chosen = Object.entries(ranges).find(([, { from, to }]) => from === filter.from && to === filter.to);

  return (
    <div class="usage">
      <div class="page-head">
        <h1>Usage</h1>
        <p class="facts">as of {moment(readAt)}</p>
        <div class="head-actions">
          <Segments
            name="dates"
            label="Dates"
            value={chosen?.[0] ?? ""}
            choices={Object.keys(ranges).map((label) => ({ value: label, label }))}
            onChange={(label) => showUsage({ ...query, ...ranges[label] })}
          />
          <button type="button" class="button" onClick={() => setRefreshes(refreshes + 1)}>
            Refresh
          </button>
        </div>
      </div>
      <Filters filter={filter} onApply={(edits) => showUsage({ ...query, ...edits })} />
      {error ? (
        <Problem text={error} />
      ) : (
        <Results key={filterKey} query={query} filter={filter} refreshes={refreshes} />
      )}
    </div>
  );
}
