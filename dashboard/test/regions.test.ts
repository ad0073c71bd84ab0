import { expect, test } from "vitest";
import type { ClusterView, GroupView, LinkView, NodeItem } from "../src/api/types.ts";
import { cards } from "../src/views/overview/regions.tsx";
import { linkWords, problemsOf, type Topology, topologyOf } from "../src/words/regions.ts";

const global = (leader: number | null, term: number) => ({ global: { leader, term } as GroupView });

/** The view of node 1, given its round trip to each region. Each region has one node, and node 1 is first. */
function view(roundTrips: Record<string, number | null>, leader: number | null = 1): ClusterView {
  const regions = Object.entries(roundTrips).map(([region, ms], i) => [
    region,
    { reachable: ms !== null, round_trip_ms: ms, nodes: [{ id: i + 1, region, http: "", peer: "" }] },
  ]);
  return { name: "c", node: 1, regions: Object.fromEntries(regions), groups: global(leader, 1) };
}

function link(from: string, to: string, ms: number | null): LinkView {
  return { from, to, reachable: ms !== null, round_trip_ms: ms };
}

function cells({ links }: Topology): Record<string, string> {
  return Object.fromEntries(links.map((one) => [one.ends.map(({ name }) => name).join(" "), linkWords(one)]));
}

test("a link shows the shorter round trip of its two directions", () => {
  const reported = [link("us", "eu", 80), link("us", "ap", 150), link("ap", "us", 153)];
  const topology = topologyOf(view({ eu: null, us: 84, ap: 0 }), [], reported);
  expect(cells(topology)).toEqual({ "ap eu": "<1 ms", "ap us": "150 ms", "eu us": "80 ms" });
  expect(problemsOf(topology)).toEqual([]);
});

test("a region behind a broken link is not lost while another region reaches it", () => {
  const topology = topologyOf(view({ eu: 0, us: null, ap: 120 }), [], [link("ap", "us", 150)]);
  expect(cells(topology)).toEqual({ "ap eu": "120 ms", "ap us": "150 ms", "eu us": "broken" });
  expect(problemsOf(topology)).toEqual(["The link between eu and us is broken."]);
});

test("a link that fails in one direction is broken", () => {
  const topology = topologyOf(view({ eu: 0, us: 80 }), [], [link("us", "eu", null)]);
  expect(problemsOf(topology)).toEqual(["The link between eu and us is broken."]);
});

test("a lost region is one problem", () => {
  const topology = topologyOf(view({ eu: 0, us: null, ap: 120 }), [], [link("ap", "us", null)]);
  expect(problemsOf(topology)).toEqual(["Region us is unreachable."]);
});

test("without reports, the links between other regions are unknown and are no problem", () => {
  const topology = topologyOf(view({ eu: 0, us: 80, ap: 120 }), [], []);
  expect(cells(topology)).toEqual({ "ap eu": "120 ms", "ap us": "–", "eu us": "80 ms" });
  expect(problemsOf(topology)).toEqual([]);
});

test("the global leader is that of the latest term that has one", () => {
  const items = [global(3, 2), global(null, 3)].map(
    (groups) => ({ report: { groups } }) as unknown as NodeItem,
  );
  const { regions } = topologyOf(view({ eu: 0, us: 80, ap: 120 }), items, []);
  expect(regions.filter(({ leader }) => leader !== null)).toMatchObject([{ name: "ap", leader: 3 }]);
  expect(problemsOf(topologyOf(view({ eu: 0, us: 80 }, null), [], []))).toEqual([
    "No global leader is known.",
  ]);
});

test("each of the 64 regions that a cluster may have gets its own letter", () => {
  const many = Object.fromEntries(Array.from({ length: 64 }, (_, i) => [`r${i}`, 10]));
  const letters = topologyOf(view(many), [], []).regions.map(({ letter }) => letter);
  expect([letters[0], letters[25], letters[26], new Set(letters).size]).toEqual(["A", "Z", "AA", 64]);
});

test("the voters of the serving node's region are not down because it has no leader", () => {
  const groups = { global: { leader: 3, voters: [1, 2, 3] } as GroupView };
  const all = cards({ ...view({ eu: null, us: null, ap: 120 }), groups }, []);
  expect(all.at(-1)).toMatchObject({ name: "global", lines: ["1 of 3 voters down", "led by node 3"] });
});
