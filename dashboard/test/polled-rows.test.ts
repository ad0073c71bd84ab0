// The rows of other regions, which the overview polls in turn.

import { expect, test } from "vitest";
import type { Resource, Series, StatsRange } from "../src/api/types.ts";
import { Board, type Row } from "../src/live/board.ts";
import { stateOf } from "../src/live/order.ts";

const NOW_S = 1_764_550_000;
const NOW = NOW_S * 1_000;

/** A poll of `us` in which each resource has two grants and one timeout in each of `seconds` seconds. */
function poll(names: string[], endMs: number, seconds = 70): StatsRange {
  const each = (value: number): number[] => Array(seconds).fill(value);
  const counts = { granted: each(2), rejected: each(1), timed_out: each(1) };
  const series = { group: "us", queue_depth: each(0), held: each(0), ...counts };
  const total = series as unknown as Series;
  const resources = Object.fromEntries(names.map((name) => [name, total]));
  return { step_ms: 1_000, end_ms: endMs, since_ms: 0, index: { us: 1 }, resources, total };
}

function polledRow(): [Board, Row] {
  const board = new Board();
  const row = board.upsert({ name: "a", placement: "us", limits: {} } as Resource);
  board.takePolled("us", poll(["a"], NOW));
  return [board, row];
}

test.each([0, 4, 22])("a polled row keeps its figures %i s after the poll", (age) => {
  const [, row] = polledRow();
  expect(row.rate(NOW_S + age)).toBe(2);
  expect(row.failures("timeouts", NOW_S + age)).toBe(60);
  expect(stateOf(row, NOW + age * 1_000)).toBe("busy");
});

test("a row that the next poll omits becomes idle", () => {
  const [board, row] = polledRow();
  board.takePolled("us", poll([], NOW + 10_000, 10));
  expect(row.rate(NOW_S + 10)).toBe(0);
  expect(stateOf(row, NOW + 10_000)).toBe("idle");
});

test("the rate of a streamed row still falls without events", () => {
  const [board] = polledRow();
  const row = board.upsert({ name: "b", placement: "eu", limits: {} } as Resource);
  board.take(poll(["b"], NOW), true);
  board.takePolled("us", poll(["a"], NOW));
  expect(row.rate(NOW_S + 5)).toBe(1);
});

test("the figures of an unreachable region are unknown until it responds again", () => {
  const [board, row] = polledRow();
  board.markUnknown("us");
  expect([row.rate(NOW_S), row.held, stateOf(row, NOW)]).toEqual([null, null, "unknown"]);
  board.takePolled("us", poll(["a"], NOW + 30_000));
  expect(row.rate(NOW_S + 31)).toBe(2);
});

test("an active instance of another region keeps its row", () => {
  const board = new Board();
  board.setPrefixes(new Set(["user:"]));
  board.takePolled("us", poll(["user:1"], NOW));
  board.takePolled("us", poll(["user:1"], NOW + 60_000, 60));
  board.dropIdleInstances(NOW + 62_000);
  expect(board.rows.get("user:1")?.rate(NOW_S + 62)).toBe(2);
});
