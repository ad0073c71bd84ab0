// The cluster page: regions, nodes and groups, with their leaders, replication lag and free space.

import { useHealth } from "../../live/cluster.ts";
import { Problem } from "../../ui/parts.tsx";
import { Groups } from "./groups.tsx";
import { NodeCards } from "./nodes.tsx";
import { Notices } from "./notices.tsx";
import { Regions } from "./regions.tsx";

export function ClusterPage() {
  const { view, error, items, vitals, notices } = useHealth();
  return (
    <>
      <div class="page-head">
        <h1>Cluster</h1>
        {view && (
          <p class="facts">
            {view.name} as node {view.node} sees it
          </p>
        )}
      </div>
      <Notices notices={notices} />
      {error && !view && <Problem text={error} />}
      {view && Object.keys(view.regions).length > 1 && <Regions view={view} items={items} />}
      {view && <NodeCards view={view} items={items} vitals={vitals} />}
      {view && items && <Groups view={view} items={items} />}
    </>
  );
}
