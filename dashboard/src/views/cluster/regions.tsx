// The regions of a cluster that has several: their links, their problems and the global leader.

import { ApiError, get } from "../../api/client.ts";
import type { ClusterView, LinkView, NodeItem } from "../../api/types.ts";
import { usePolled } from "../../live/polled.ts";
import { problemsOf, topologyOf } from "../../words/regions.ts";
import { RegionDiagram } from "./diagram.tsx";
import { RoundTrips } from "./round-trips.tsx";

/** Returns no links if the node lacks the route or rejects the request. Its own links are still known. */
async function readLinks(signal: AbortSignal): Promise<LinkView[]> {
  try {
    return (await get<{ items: LinkView[] }>("/v1/cluster/links", signal)).items;
  } catch (failure) {
    if (failure instanceof ApiError) return [];
    throw failure;
  }
}

export function Regions({ view, items }: { view: ClusterView; items: NodeItem[] | null }) {
  const topology = topologyOf(view, items ?? [], usePolled(readLinks, []).value ?? []);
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
