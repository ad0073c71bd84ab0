// The cluster page: regions, nodes and groups, with their leaders, replication lag and free space.

import { useEffect } from "preact/hooks";
import { cluster, clusterError, clusterLink, nodes, watchCluster } from "../../live/cluster.ts";
import { shownLink } from "../../ui/link-badge.tsx";
import { Problem } from "../../ui/parts.tsx";
import { Groups } from "./groups.tsx";
import { NodeCards } from "./nodes.tsx";
import { Notices } from "./notices.tsx";
import { Regions } from "./regions.tsx";

export function ClusterPage() {
  useEffect(() => {
    const stop = watchCluster(3_000, true);
    const follow = clusterLink.subscribe((link) => {
      shownLink.value = link;
    });
    return () => {
      follow();
      stop();
      shownLink.value = null;
    };
  }, []);
  const view = cluster.value;
  const error = clusterError.value;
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
      <Notices />
      {error && !view && <Problem text={error} />}
      {view && Object.keys(view.regions).length > 1 && <Regions view={view} items={nodes.value} />}
      {view && <NodeCards view={view} items={nodes.value} />}
      {view && <Groups view={view} items={nodes.value} />}
    </>
  );
}
