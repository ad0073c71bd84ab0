// The overview: the regions, then all resources with the busiest first.

import { useEffect, useMemo, useState } from "preact/hooks";
import { cluster, watchCluster } from "../../live/cluster.ts";
import { useLoaded } from "../../live/loaded.ts";
import type { Filter, Sort, State } from "../../live/order.ts";
import { Overview } from "../../live/overview.ts";
import { tick } from "../../live/ticker.ts";
import { shownLink } from "../../ui/link-badge.tsx";
import { Problem } from "../../ui/parts.tsx";
import { Notices } from "../cluster/notices.tsx";
import { FirstSteps } from "./first-steps.tsx";
import { PeaksButton } from "./peaks.tsx";
import { Regions } from "./regions.tsx";
import { Table } from "./table.tsx";
import { Toolbar } from "./toolbar.tsx";
import { Totals } from "./totals.tsx";

/** The pause in typing after which a search asks the server. */
const SEARCH_DELAY_MS = 250;

// The list keeps its state while the user visits a resource's page.
let remembered: { filter: Filter; sort: Sort } = {
  filter: { text: "", region: "", state: "all" as State },
  sort: "hottest",
};

export function OverviewPage() {
  const [filter, setFilter] = useState(remembered.filter);
  const [sort, setSort] = useState(remembered.sort);
  remembered = { filter, sort };

  // The node streams its own groups. Those of another region must be requested.
  const groups = cluster.value?.groups;
  const elsewhere = filter.region !== "" && groups !== undefined && !(filter.region in groups);
  const region = elsewhere ? filter.region : "";
  const overview = useMemo(() => new Overview(region), [region]);

  useEffect(() => {
    const stop = watchCluster(15_000, true);
    return stop;
  }, []);

  useEffect(() => {
    overview.start();
    const follow = overview.link.subscribe((link) => {
      shownLink.value = link;
    });
    return () => {
      follow();
      overview.close();
      shownLink.value = null;
    };
  }, [overview]);

  const loading = overview.loading.value;
  const search = useLoaded(
    async (signal) => {
      await new Promise((resolve) => setTimeout(resolve, SEARCH_DELAY_MS));
      if (!signal.aborted) await overview.search(filter.text, signal);
    },
    [overview, filter.text, loading],
  );
  const error = overview.error.value;
  const waiting = loading && overview.board.rows.size === 0;
  const empty = !loading && !error && overview.board.rows.size === 0 && overview.board.prefixes.size === 0;
  if (empty) tick.value; // The first resource may arrive as an event.

  return (
    <>
      <div class="page-head">
        <h1>Overview</h1>
        <PeaksButton />
        <Totals overview={overview} region={filter.region} />
      </div>
      <Notices />
      <Regions
        overview={overview}
        chosen={filter.region}
        onChoose={(name) => setFilter({ ...filter, region: name })}
      />
      {error && <Problem text={error} />}
      {overview.unreachable.value.length > 0 && (
        <p class="note">
          The resources of {overview.unreachable.value.join(", ")} may be missing: the region is unreachable.
        </p>
      )}
      {empty && <FirstSteps />}
      {waiting && <p class="note">Loading…</p>}
      {!empty && !waiting && (
        <>
          <Toolbar filter={filter} sort={sort} onFilter={setFilter} onSort={setSort} />
          {search.error && <p class="note">Idle instances were not searched. {search.error}</p>}
          <Table overview={overview} filter={filter} sort={sort} loading={loading} />
        </>
      )}
    </>
  );
}
