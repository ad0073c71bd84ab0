// The overview: the regions, then all resources with the busiest first.

import { useState } from "preact/hooks";
import { placements, useHealth } from "../../live/cluster.ts";
import { type Selection, useOverview } from "../../live/overview.ts";
import { ScopeNote } from "../../ui/key-button.tsx";
import { Pager } from "../../ui/pager.tsx";
import { Problem } from "../../ui/parts.tsx";
import { gapsOf } from "../../words/overview.ts";
import { Notices } from "../cluster/notices.tsx";
import { NoRows } from "./no-rows.tsx";
import { PeaksButton } from "./peaks.tsx";
import { Regions } from "./regions.tsx";
import { Table } from "./table.tsx";
import { Toolbar } from "./toolbar.tsx";
import { Totals } from "./totals.tsx";

// The list keeps its state while the user visits a resource's page.
let remembered: Selection = { text: "", region: "", state: "", sort: "busiest", cursors: [] };

export function OverviewPage() {
  const [selection, setSelection] = useState(remembered);
  remembered = selection;
  const select = (change: Partial<Selection>) => setSelection({ ...selection, cursors: [], ...change });
  const health = useHealth();
  const { value: overview, error } = useOverview(selection);
  // A removed region has no card that could be deselected.
  if (selection.region && !placements().includes(selection.region)) select({ region: "" });

  return (
    <>
      <div class="page-head">
        <h1>Overview</h1>
        <PeaksButton />
        <Totals overview={overview} />
      </div>
      <ScopeNote others="resources" />
      <Notices notices={health.notices} />
      <Regions health={health} chosen={selection.region} onChoose={(region) => select({ region })} />
      {!overview && (error ? <Problem text={error.text} /> : <p class="note">Loading…</p>)}
      {overview && (
        <>
          {gapsOf(overview).map((gap, i) => (
            <p key={i} class="note break" data-figure="gap">
              {gap}
            </p>
          ))}
          <Toolbar selection={selection} onChange={select} />
          {overview.items.length > 0 ? (
            <Table overview={overview} />
          ) : (
            <NoRows overview={overview} selection={selection} />
          )}
          <Pager
            cursors={selection.cursors}
            next={overview.next_cursor ?? null}
            onChange={(cursors) => {
              select({ cursors });
              scrollTo(0, 0);
            }}
          />
        </>
      )}
    </>
  );
}
