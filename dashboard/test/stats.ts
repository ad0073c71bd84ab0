// Statistics in the form that a node reports.

import type { LimitStats, ResourceStats } from "../src/api/types.ts";

export const NO_THROUGHPUT: ResourceStats["throughput"] = {
  granted_per_s: 0,
  released_per_s: 0,
  rejected_per_s: 0,
};

/** Returns the statistics of a limit whose capacity is its quota. */
export function limitStats(quota: number, used: number): LimitStats {
  const [remaining, utilization] = [Math.max(0, quota - used), used / quota];
  return {
    quota,
    capacity: quota,
    used,
    remaining,
    utilization,
    quota_used: used,
    quota_utilization: utilization,
  };
}
