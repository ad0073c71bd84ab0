// Descriptions of fast grants.

import type { Grants, Resource, ResourceStats } from "../api/types.ts";
import { percent, plural, rate } from "./format.ts";

export const GRANTS: Record<Grants, string> = {
  committed: "Every grant is committed to the log before the response.",
  fast: "Nodes grant from reserved blocks, without waiting for the log. Limits hold, but fencing tokens are unordered. A concurrency limit needs at least 32 slots.",
};

export function grantsOf(resource: Resource): Grants {
  return resource.grants ?? "committed";
}

/** Describes the blocks and the share of fast grants. Blocks can outlast a change to `committed`. */
export function fastWords(resource: Resource, { blocks = 0, throughput }: ResourceStats): string {
  if (resource.grants !== "fast" && blocks === 0) return "";
  const { budgets = [], shadow_budgets = [], prices = {} } = resource;
  if (blocks === 0 && budgets.length + shadow_budgets.length + Object.keys(prices).length > 0)
    return "Fast grants have no effect: a resource with budgets or prices commits every grant.";
  const held = blocks === 0 ? "No blocks are reserved" : `${plural(blocks, "block")} reserved`;
  if (!throughput.granted_per_s) return `${held}; no recent grants.`;
  const fast = throughput.fast_per_s ?? 0;
  const share = percent(Math.min(1, fast / throughput.granted_per_s));
  return `${held}; ${share} of recent grants were fast (${rate(fast)}).`;
}
