// The regions of a cluster that has several: their links, their problems and the global leader.

import type { ClusterView, LinkView, NodeItem } from "../../api/types.ts";
import { usePath } from "../../live/polled.ts";
import { problemsOf, topologyOf } from "../../words/regions.ts";
import { RegionDiagram } from "./diagram.tsx";
import { RoundTrips } from "./round-trips.tsx";

export function Regions({ view, items }: { view: ClusterView; items: NodeItem[] | null }) {
  // Without this list, the links of the serving node are still known.
  const links = usePath<{ items: LinkView[] }>("/v1/cluster/links").value?.items ?? [];
  const topology = topologyOf(view, items ?? [], links);
  const leading = topology.regions.find(({ leader }) => leader !== null);
  return (
    <section aria-label="Regions">
      <div class="section-head">
        <h2>Regions</h2>
        {leading && (
          <span class="muted break">
            The global leader is node {leading.leader} in {leading.name}
          </span>
        )}
      </div>
      <div class="card topology">
        <div class="topology-problems warn-text break" role="status">
          {problemsOf(topology).map((problem) => (
            <p key={problem}>{problem}</p>
          ))}
        </div>
        <RegionDiagram topology={topology} />
        <RoundTrips topology={topology} />
      </div>
    </section>
  );
}
