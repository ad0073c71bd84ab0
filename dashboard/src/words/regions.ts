// Pure functions that describe the regions, and the links between them.

import type { ClusterView, LinkView, NodeItem } from "../api/types.ts";
import { duration, NONE } from "./format.ts";

export interface Region {
  name: string;
  /** A letter that stands for the name where the name does not fit. Numbers would look like node ids. */
  letter: string;
  /** True if no region that reported can reach this one. */
  lost: boolean;
  /** The global leader, if it is in this region. */
  leader: number | null;
}

export interface RegionLink {
  ends: [Region, Region];
  /** `unknown` if neither end reported. */
  state: "up" | "broken" | "unknown";
  roundTripMs: number | null;
}

export interface Topology {
  regions: Region[];
  /** One link for each pair of regions. */
  links: RegionLink[];
}

export function regionNames(view: ClusterView): string[] {
  return Object.keys(view.regions).sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
}

/** Returns the region of the serving node. */
export function ownRegion({ regions, node }: ClusterView): string {
  return Object.keys(regions).find((name) => regions[name]?.nodes.some(({ id }) => id === node)) ?? "";
}

/** `A` to `Z`, then `AA`. */
function letterOf(index: number): string {
  return (index < 26 ? "" : letterOf(Math.floor(index / 26) - 1)) + String.fromCharCode(65 + (index % 26));
}

/** Returns the leader of the latest term, because a partitioned node may know none, or an earlier one. */
function globalLeader(view: ClusterView, items: NodeItem[]): number | null {
  const groups = [view.groups.global, ...items.map((item) => item.report?.groups.global)];
  const led = groups.flatMap((group) => (group?.leader == null ? [] : [group]));
  return led.sort((a, b) => b.term - a.term)[0]?.leader ?? null;
}

/** Merges both directions. A link is broken if either end says so. The shorter round trip has less noise. */
function linkOf(a: Region, b: Region, reports: LinkView[]): RegionLink {
  const ends: RegionLink["ends"] = [a, b];
  const own = reports.filter(({ to }) => to === a.name || to === b.name);
  if (own.length === 0) return { ends, state: "unknown", roundTripMs: null };
  if (own.some(({ reachable }) => !reachable)) return { ends, state: "broken", roundTripMs: null };
  const times = own.flatMap((report) => report.round_trip_ms ?? []);
  return { ends, state: "up", roundTripMs: times.length > 0 ? Math.min(...times) : null };
}

/** Combines the serving node's own links, which its view has, with those that other regions `reported`. */
export function topologyOf(view: ClusterView, items: NodeItem[], reported: LinkView[]): Topology {
  const regionOf = (id: number | null): string | undefined =>
    Object.entries(view.regions).find(([, { nodes }]) => nodes.some((node) => node.id === id))?.[0];
  const here = ownRegion(view);
  const reports: LinkView[] = [
    ...Object.entries(view.regions).map(([to, region]) => ({ ...region, from: here, to })),
    ...reported.filter(({ from }) => from !== here),
  ].filter(({ from, to }) => from !== to);

  const leader = globalLeader(view, items);
  const responding = new Set(reports.flatMap(({ from, to, reachable }) => (reachable ? [from, to] : [from])));
  const regions = regionNames(view).map(
    (name, i): Region => ({
      name,
      letter: letterOf(i),
      lost: !responding.has(name),
      leader: name === regionOf(leader) ? leader : null,
    }),
  );
  const links = regions.flatMap((a, i) =>
    regions.slice(i + 1).map((b) => {
      const fromEnds = reports.filter(({ from }) => from === a.name || from === b.name);
      return linkOf(a, b, fromEnds);
    }),
  );
  return { regions, links };
}

export function linkWords({ state, roundTripMs }: RegionLink): string {
  if (state === "broken") return "broken";
  if (roundTripMs === null) return NONE;
  return roundTripMs < 1 ? "<1 ms" : duration(roundTripMs);
}

/** Returns a sentence for each problem. A lost region gets one sentence, not one for each of its links. */
export function problemsOf({ regions, links }: Topology): string[] {
  const broken = links.filter(({ state, ends }) => state === "broken" && !ends.some(({ lost }) => lost));
  return [
    ...regions.filter(({ lost }) => lost).map(({ name }) => `Region ${name} is unreachable.`),
    ...broken.map(({ ends: [a, b] }) => `The link between ${a.name} and ${b.name} is broken.`),
    ...(regions.some(({ leader }) => leader !== null) ? [] : ["No global leader is known."]),
  ];
}
