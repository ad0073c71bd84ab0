// The rows of the lane table: the settings of each lane joined with its recent usage.

import type { Lane, LaneLimits, LaneStats, Resource, ResourceStats } from "../api/types.ts";
import { count, hasEntries } from "./format.ts";
import { unitsOf } from "./money.ts";
import { textOf } from "./names.ts";

/** The settings under this name apply to each lane that has none of its own. */
const OTHER_LANES = "*";

export interface LaneRow {
  name: string;
  weight: number;
  settings: string;
  usage: LaneStats | undefined;
  /** The usage of its ceilings and reserves. */
  limits: string;
  /** The lane's part of the load granted to the listed lanes. Null if there was none. */
  share: number | null;
}

/** `at most tpm 45,000; reserves tpm 20,000; up to 100 waiting`. */
export function laneWords(lane: Lane | undefined, specs: Resource["limits"] = {}): string {
  const amounts = (byLimit: Record<string, number> = {}) =>
    Object.entries(byLimit)
      .map(([name, units]) => `${name} ${unitsOf(name, specs[name])(units)}`)
      .join(", ");
  const parts = [
    hasEntries(lane?.max) && `at most ${amounts(lane?.max)}`,
    hasEntries(lane?.reserve) && `reserves ${amounts(lane?.reserve)}`,
    lane?.max_waiting != null && `up to ${count(lane.max_waiting)} waiting`,
  ];
  return parts.filter(Boolean).join("; ");
}

/** `tpm: 900 of 1,000 used, 100 left; reserved rpm: 2 of 10 used, 8 left`. */
export function laneLimitWords(limits: LaneLimits | undefined, specs: Resource["limits"] = {}): string {
  const kinds = [["", limits?.max] as const, ["reserved ", limits?.reserve] as const];
  const parts = kinds.flatMap(([kind, all]) =>
    Object.entries(all ?? {}).map(([name, { quota, capacity, used, remaining }]) => {
      const units = unitsOf(name, specs[name]);
      const most = `${capacity === quota ? "" : "a burst of "}${units(capacity)}`;
      return `${kind}${name}: ${units(used)} of ${most} used, ${units(remaining)} left`;
    }),
  );
  return parts.join("; ");
}

/** Returns the text before the `*` of settings that apply to many lanes, and null for a lane. */
export function prefixOf(name: string): string | null {
  return name.endsWith("*") ? name.slice(0, -1) : null;
}

/** Returns the key of a lane's settings: its name, or the longest prefix if only prefixes have settings. */
export function sourceOf(configured: Map<string, Lane>, name: string): string {
  if (configured.has(name)) return name;
  for (let end = name.length; end >= 0; end--) {
    const prefix = `${name.slice(0, end)}*`;
    if (configured.has(prefix)) return prefix;
  }
  return name;
}

/** Returns the lanes by name, so that rows keep their places, with `*` last. */
export function laneRows(resource: Resource, stats: ResourceStats | undefined): LaneRow[] {
  // Maps, because clients choose lane names, and `constructor` is a valid one.
  const configured = new Map(Object.entries(resource.lanes ?? {}));
  const used = new Map(Object.entries(stats?.lanes ?? {}));
  const limits = new Map(Object.entries(stats?.lane_limits ?? {}));
  const total = [...used.values()].reduce((sum, lane) => sum + lane.granted_load, 0);
  const names = [...new Set([...configured.keys(), ...used.keys()])];
  names.sort((a, b) => Number(a === OTHER_LANES) - Number(b === OTHER_LANES) || a.localeCompare(b, "en"));

  return names.map((name) => {
    const lane = configured.get(sourceOf(configured, name));
    const usage = used.get(name);
    const share = usage && total > 0 ? usage.granted_load / total : null;
    const [weight, settings] = [lane?.weight ?? 1, laneWords(lane, resource.limits)];
    return {
      name,
      weight,
      settings,
      usage,
      limits: laneLimitWords(limits.get(name), resource.limits),
      share,
    };
  });
}

/** Explains the largest share if its lane does not have the highest weight. */
export function shareWords(rows: LaneRow[]): string {
  const active = rows.filter((row) => row.share !== null);
  const [largest] = active.sort((a, b) => (b.share ?? 0) - (a.share ?? 0) || b.weight - a.weight);
  if (!largest || active.every((row) => row.weight <= largest.weight)) return "";
  return `Lane ${textOf(largest.name)} has the largest share despite a lower weight. Weights apply only among waiting lanes, so a lane can use the capacity that the others leave.`;
}

/** Returns the total that lanes reserve of a limit. */
export function reserved(lanes: Resource["lanes"], limit: string): number {
  const reserves = Object.values(lanes ?? {}).flatMap((lane) => Object.entries(lane.reserve ?? {}));
  return reserves.reduce((sum, [name, units]) => sum + (name === limit ? units : 0), 0);
}
