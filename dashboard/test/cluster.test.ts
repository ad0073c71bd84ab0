import { expect, test } from "vitest";
import type { ClusterView, GroupView, NodeItem } from "../src/api/types.ts";
import { lagOf, toldBy, verdict } from "../src/words/cluster.ts";

function group(more: Partial<GroupView>): GroupView {
  const log = { last_log_index: 5_000, applied_index: 5_000, lag: 0 };
  const members = { leader: 1, term: 1, voters: [1, 2, 3], learners: [] };
  return { role: "follower", feature_level: 2, digest: "", followers: {}, ...log, ...members, ...more };
}

function item(node: number, eu: GroupView | null): NodeItem {
  const report = eu && {
    version: "1",
    uptime_ms: 1,
    ready: true,
    feature_level_max: 2,
    disk: null,
    groups: { eu },
  };
  return { node, region: "eu", http: "", peer: "", reachable: eu !== null, error: null, report };
}

const VIEW: ClusterView = { name: "c", node: 1, regions: {}, groups: { eu: group({}) } };

test("nodes that were asked one after the other are not behind each other", () => {
  const items = [item(1, group({ role: "leader" })), item(2, group({ applied_index: 4_000 }))];
  const told = toldBy(VIEW, items);
  expect(items.map((one) => verdict(one, told))).toEqual([
    { bad: false, words: [] },
    { bad: false, words: [] },
  ]);
});

test("who is behind is known from itself, or from its leader", () => {
  const leader = group({ role: "leader", followers: { 2: { lag: 0 }, 3: { lag: 700 } } });
  const items = [item(1, leader), item(2, group({ lag: 300 })), item(3, null)];
  const told = toldBy(VIEW, items);
  expect([1, 2, 3, 4].map((node) => lagOf(told, "eu", node))).toEqual([0, 300, 700, null]);
  expect(verdict(items[1] as NodeItem, told).words).toEqual(["300 entries behind in eu"]);
  expect(verdict(items[2] as NodeItem, told).words).toEqual(["unreachable"]);
});
