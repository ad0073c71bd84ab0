import type { ClusterView, NodeHealth, NodeItem } from "../../api/types.ts";
import { Empty } from "../../ui/parts.tsx";
import { toldBy, type Verdict, verdict } from "../../words/cluster.ts";
import { bytes, duration } from "../../words/format.ts";
import { regionNames } from "../../words/regions.ts";

function stateWords(verdict: Verdict | null): string {
  if (verdict === null) return "Status unknown";
  if (!verdict.bad) return "Healthy";
  const text = verdict.words.join("; ");
  return text.charAt(0).toUpperCase() + text.slice(1);
}

interface Member {
  id: number;
  region: string;
  http: string;
  verdict: Verdict | null;
  item: NodeItem | null;
}

interface CardProps extends Member {
  leads: string[];
  /** True if the card stands under the heading of its region. */
  grouped: boolean;
}

function NodeCard({ id, region, http, verdict, item, leads, grouped }: CardProps) {
  const report = item?.report;
  return (
    <li class={`card node ${verdict?.bad ? "bad" : ""}`} data-node={id}>
      <div class="node-head">
        <span class={`dot ${verdict === null ? "" : verdict.bad ? "red" : "green"}`} aria-hidden="true" />
        {grouped ? <h4>Node {id}</h4> : <h3>Node {id}</h3>}
        {!grouped && <span class="place">{region}</span>}
      </div>
      <p class="node-state break">{stateWords(verdict)}</p>
      <dl class="rows-2">
        <dt>Address</dt>
        <dd class="break">{http}</dd>
        <dt>Leads</dt>
        <dd class="break">{leads.length ? leads.join(", ") : "–"}</dd>
        {item?.error && (
          <>
            <dt>Error</dt>
            <dd class="break">{item.error}</dd>
          </>
        )}
        {report && (
          <>
            <dt>Version</dt>
            <dd>
              {report.version}, feature level up to {report.feature_level_max}
            </dd>
            <dt>Uptime</dt>
            <dd>{duration(report.uptime_ms)}</dd>
            <dt>Disk</dt>
            <dd>
              {report.disk
                ? `${bytes(report.disk.free_bytes)} free, ${bytes(report.disk.reserve_bytes)} in reserve: ${report.disk.room}`
                : "–"}
            </dd>
          </>
        )}
      </dl>
    </li>
  );
}

function leadsOf(view: ClusterView, items: NodeItem[] | null, id: number): string[] {
  const leads = new Set<string>();
  for (const [name, group] of Object.entries(view.groups)) if (group.leader === id) leads.add(name);
  for (const item of items ?? []) {
    for (const [name, group] of Object.entries(item.report?.groups ?? {})) {
      if (group.leader === id && item.node === id) leads.add(name);
    }
  }
  return [...leads].sort();
}

interface Props {
  view: ClusterView;
  items: NodeItem[] | null;
  vitals: NodeHealth[];
}

export function NodeCards({ view, items, vitals }: Props) {
  const told = toldBy(view, items);
  const known = Object.values(view.regions).flatMap((region) => region.nodes);
  const all: Member[] = items
    ? items.map((item) => ({
        id: item.node,
        region: item.region,
        http: item.http,
        item,
        verdict: verdict(item, told, vitals),
      }))
    : known.map((node) => ({ ...node, item: null, verdict: null }));
  const bad = all.filter((node) => node.verdict?.bad).length;
  const regions = regionNames(view);
  const grouped = regions.length > 1;
  const cards = (shown: Member[]) =>
    shown.map((node) => (
      <NodeCard key={node.id} {...node} leads={leadsOf(view, items, node.id)} grouped={grouped} />
    ));
  return (
    <section aria-label="Nodes">
      <div class="section-head">
        <h2>Nodes</h2>
        {items && (
          <span class={bad ? "warn-text" : "muted"} role="status">
            {bad ? `${bad} of ${all.length} need attention` : `${all.length} healthy`}
          </span>
        )}
      </div>
      {all.length === 0 && (
        <Empty title="No nodes yet">
          <p>
            Form the cluster with <code>ratequeue cluster init</code>.
          </p>
        </Empty>
      )}
      {grouped ? (
        <div class="node-grid">
          {regions.map((name) => (
            <div key={name} class="region-nodes" role="group" aria-label={`Nodes of ${name}`}>
              <h3 title={name}>{name}</h3>
              <ul>{cards(all.filter(({ region }) => region === name))}</ul>
            </div>
          ))}
        </div>
      ) : (
        <ul class="node-grid">{cards(all)}</ul>
      )}
    </section>
  );
}
