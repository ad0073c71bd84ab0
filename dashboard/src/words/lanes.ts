// The rows of the lane table: the settings of each lane joined with its recent usage.

import type { Lane, LaneStats, Resource, ResourceStats } from "../api/types.ts";
import { count, load } from "./format.ts";

/** The settings under this name apply to each lane that has none of its own. */
export const OTHER_LANES = "*";

export interface LaneRow {
  name: string;
  weight: number;
  settings: string;
  usage: LaneStats | undefined;
  /** The lane's part of the load granted to the listed lanes. Null if there was none. */
  share: number | null;
}

/** `at most tpm 45,000; reserves tpm 20,000; up to 100 waiting`. */
export function laneWords(lane: Lane | undefined): string {
  const parts = [
    lane?.max && `at most ${load(lane.max)}`,
    lane?.reserve && `reserves ${load(lane.reserve)}`,
    lane?.max_waiting != null && `up to ${count(lane.max_waiting)} waiting`,
  ];
  return parts.filter(Boolean).join("; ");
}

/** Returns the lanes by name, so that rows keep their places, with `*` last. */
export function laneRows(resource: Resource, stats: ResourceStats | undefined): LaneRow[] {
  // Maps, because clients choose lane names, and `constructor` is a valid one.
  const configured = new Map(Object.entries(resource.lanes ?? {}));
  const used = new Map(Object.entries(stats?.lanes ?? {}));
  const total = [...used.values()].reduce((sum, lane) => sum + lane.granted_load, 0);
  const names = [...new Set([...configured.keys(), ...used.keys()])];
  names.sort((a, b) => Number(a === OTHER_LANES) - Number(b === OTHER_LANES) || a.localeCompare(b, "en"));

  return names.map((name) => {
    const lane = configured.get(name) ?? configured.get(OTHER_LANES);
    const usage = used.get(name);
    const share = usage && total > 0 ? usage.granted_load / total : null;
    return { name, weight: lane?.weight ?? 1, settings: laneWords(lane), usage, share };
  });
}

/** Returns the total that lanes reserve of a limit. */
export function reserved(lanes: Resource["lanes"], limit: string): number {
  const reserves = Object.values(lanes ?? {}).flatMap((lane) => Object.entries(lane.reserve ?? {}));
  return reserves.reduce((sum, [name, units]) => sum + (name === limit ? units : 0), 0);
}
