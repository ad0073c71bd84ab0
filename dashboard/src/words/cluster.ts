// Pure functions that describe a node's problems.

import type { ClusterView, GroupView, NodeHealth, NodeItem } from "../api/types.ts";
import { plural } from "./format.ts";

/** The number of entries by which a healthy node may briefly lag. */
export const LAG_SEEN = 100;

const ROOM: Record<string, string> = {
  low: "disk space is low",
  scarce: "disk space is scarce: it leads no group",
  gone: "no disk space is left",
};

export interface Verdict {
  bad: boolean;
  words: string[];
}

/** Returns each node's status in each of its groups. The serving node is included even without a report. */
export type Told = Map<number, Record<string, GroupView>>;

export function toldBy(view: ClusterView, items: NodeItem[] | null): Told {
  const told: Told = new Map([[view.node, view.groups]]);
  for (const item of items ?? []) if (item.report) told.set(item.node, item.report.groups);
  return told;
}

/**
 * Returns a member's lag: the entries that it has yet to apply, or those that its leader knows it lacks. The
 * log indexes of two nodes are never compared, because they were read at different times.
 */
export function lagOf(told: Told, group: string, node: number): number | null {
  const own = told.get(node)?.[group]?.lag;
  const leader = [...told.values()].find((groups) => groups[group]?.role === "leader");
  const lacks = leader?.[group]?.followers?.[String(node)]?.lag;
  return own === undefined && lacks === undefined ? null : Math.max(own ?? 0, lacks ?? 0);
}

export function verdict(item: NodeItem, told: Told, health: NodeHealth[] = []): Verdict {
  if (!item.reachable || !item.report) return { bad: true, words: ["unreachable"] };
  const own = health.find(({ node }) => node === item.node);
  const words = own?.problems.map(({ detail }) => detail) ?? [];
  if (own?.overloaded) words.push("overloaded");
  if (!item.report.ready) words.push("not ready");
  const room = item.report.disk && ROOM[item.report.disk.room];
  if (room) words.push(room);

  for (const name of Object.keys(item.report.groups)) {
    const lag = lagOf(told, name, item.node) ?? 0;
    if (lag >= LAG_SEEN) words.push(`${plural(lag, "entry", "entries")} behind in ${name}`);
  }
  const leaderless = Object.keys(item.report.groups).filter(
    (name) => item.report?.groups[name]?.leader == null,
  );
  if (leaderless.length > 0) words.push(`no leader in ${leaderless.join(" and ")}`);
  return { bad: words.length > 0, words };
}

export function membersWords(group: GroupView): string {
  const said = (one: string, ids: number[]) => `${ids.length === 1 ? one : `${one}s`} ${ids.join(", ")}`;
  const voters = said("voter", group.voters);
  return group.learners.length ? `${voters}; ${said("learner", group.learners)}` : voters;
}
