// Pure functions that filter and sort the rows of the overview.

import type { Row } from "./board.ts";

export type Sort = "hottest" | "waiting" | "throughput" | "utilization" | "name";
export type State = "all" | "waiting" | "full" | "busy" | "idle";

export interface Filter {
  text: string;
  region: string;
  state: State;
}

const BUSY_MS = 10_000;

/** The status of a resource: it has waiters, has a full limit, is in use, or is idle. */
export function stateOf(row: Row, now: number): Exclude<State, "all"> | "unknown" {
  if (row.depth === null) return "unknown";
  if (row.depth > 0) return "waiting";
  if ((row.utilization?.ratio ?? 0) >= 0.995) return "full";
  if ((row.held ?? 0) > 0 || now - row.atMs < BUSY_MS) return "busy";
  // A budget is charged without events or grants.
  if (row.isBudget && row.utilization?.ratio) return "busy";
  // A polled row has no events.
  return row.rate(Math.floor(now / 1_000)) ? "busy" : "idle";
}

export function matches(row: Row, filter: Filter, now: number): boolean {
  if (filter.text && !row.lower.includes(filter.text.toLowerCase())) return false;
  if (filter.region && row.placement !== filter.region) return false;
  return filter.state === "all" || stateOf(row, now) === filter.state;
}

interface Scored {
  row: Row;
  score: number;
}

/** Ranks failures first, then long queues, then utilization, then throughput. */
function heat(row: Row, rate: number, second: number): number {
  const waiting = row.depth ?? 0;
  const full = Math.min(1, row.utilization?.ratio ?? 0);
  return (
    (row.isFailing(second) ? 100 : 0) +
    (row.paused ? 10 : 0) +
    (waiting > 0 ? 10 + Math.log2(1 + waiting) * 10 : 0) +
    full * 5 +
    Math.log2(1 + rate)
  );
}

function score(row: Row, sort: Sort, second: number): number {
  const rate = row.rate(second) ?? -1;
  switch (sort) {
    case "waiting":
      return row.depth ?? -1;
    case "throughput":
      return rate;
    case "utilization":
      return row.utilization?.ratio ?? -1;
    case "hottest":
      return heat(row, Math.max(0, rate), second);
    case "name":
      return 0;
  }
}

/**
 * Returns the rows in display order. `rows` must be sorted by name, which breaks ties. Most rows are idle, so
 * only the others are sorted.
 */
export function arrange(rows: readonly Row[], filter: Filter, sort: Sort, now: number): Row[] {
  const second = Math.floor(now / 1_000);
  const hot: Scored[] = [];
  const idle: Row[] = [];
  const unknown: Row[] = [];
  for (const row of rows) {
    if (!matches(row, filter, now)) continue;
    const found = score(row, sort, second);
    if (found > 0) hot.push({ row, score: found });
    else (found === 0 ? idle : unknown).push(row);
  }
  hot.sort((a, b) => b.score - a.score);
  return [...hot.map((scored) => scored.row), ...idle, ...unknown];
}
