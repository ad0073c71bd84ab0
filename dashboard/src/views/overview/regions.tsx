// Regions with their nodes and leaders. Choosing one shows its resources only.

import type { ClusterView, NodeHealth, NodeItem } from "../../api/types.ts";
import type { Health } from "../../live/cluster.ts";
import { toldBy, verdict } from "../../words/cluster.ts";
import { duration, plural } from "../../words/format.ts";
import { ownRegion } from "../../words/regions.ts";

interface Card {
  name: string;
  lines: string[];
  bad: boolean;
}

/** Returns a group's leader according to this node, or else to a member. Undefined if none has reported. */
function leaderOf(view: ClusterView, items: NodeItem[], group: string): number | null | undefined {
  const own = view.groups[group];
  if (own) return own.leader ?? null;
  const told = items.flatMap((item) => item.report?.groups[group] ?? []);
  return told.length > 0 ? (told.find(({ leader }) => leader != null)?.leader ?? null) : undefined;
}

function leaderWords(leader: number | null | undefined): string {
  if (leader === undefined) return "";
  return leader === null ? "no leader" : `led by node ${leader}`;
}

export function cards(view: ClusterView, items: NodeItem[], health: NodeHealth[] = []): Card[] {
  const told = toldBy(view, items);
  const unhealthy = items.filter((item) => item.reachable && verdict(item, told, health).bad);
  const regions = Object.entries(view.regions).map(([name, region]): Card => {
    const far = region.round_trip_ms == null ? "" : `${duration(region.round_trip_ms)} away`;
    const leader = leaderOf(view, items, name);
    const down = items.filter((item) => item.region === name && !item.reachable).length;
    const nodes = plural(region.nodes.length, "node");
    const ill = unhealthy.filter((item) => item.region === name).length;
    const lines = [
      down ? `${down} of ${nodes} down` : nodes,
      ill ? `${ill} unhealthy` : "",
      leaderWords(leader),
      far,
    ].filter(Boolean);
    const lost = !region.reachable || leader === null || down + ill > 0;
    return { name, lines: region.reachable ? lines : ["unreachable", ...lines], bad: lost };
  });
  const global = view.groups.global;
  if (!global || regions.length < 2) return regions;
  const unreachable = new Set([
    ...items.filter((item) => !item.reachable).map((item) => item.node),
    // The serving node's own region counts as unreachable without a leader, although its nodes may run.
    ...Object.entries(view.regions).flatMap(([name, region]) =>
      region.reachable || name === ownRegion(view) ? [] : region.nodes.map(({ id }) => id),
    ),
  ]);
  const down = global.voters.filter((id) => unreachable.has(id)).length;
  const voters = plural(global.voters.length, "voter");
  const lines = [down ? `${down} of ${voters} down` : voters, leaderWords(global.leader ?? null)];
  return [...regions, { name: "global", lines, bad: global.leader == null || down > 0 }];
}

interface Props {
  health: Health;
  chosen: string;
  onChoose: (name: string) => void;
}

export function Regions({ health: { view, items, vitals }, chosen, onChoose }: Props) {
  if (!view) return <div class="regions placeholder" />;
  return (
    <section class="regions" aria-label="Regions">
      {cards(view, items ?? [], vitals).map((card) => (
        <button
          type="button"
          key={card.name}
          class={`region ${card.bad ? "bad" : ""}`}
          aria-pressed={chosen === card.name}
          onClick={() => onChoose(chosen === card.name ? "" : card.name)}
        >
          <span class="region-name">
            <span class={`dot ${card.bad ? "red" : items ? "green" : ""}`} aria-hidden="true" />
            {card.name}
          </span>
          <span class="region-lines">{card.lines.join(" · ")}</span>
        </button>
      ))}
    </section>
  );
}
