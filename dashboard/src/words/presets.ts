// The provider presets, from the data that the CLI and the clients use too.

import { presets } from "../../../sdk/conformance/presets.json";
import type { Limit } from "../api/types.ts";

export interface Preset {
  description: string;
  limits: Record<string, Omit<Limit, "quota"> & { burst_ms?: number }>;
  settings: { queue: { max_wait_ms: number }; feedback?: Record<string, number> };
}

export const PRESETS = presets as unknown as Record<string, Preset>;

/** The limits of a preset that have a quota. */
export function presetLimits(preset: Preset, quotas: Record<string, number>): Record<string, Limit> {
  const limits: Record<string, Limit> = {};
  for (const [name, { burst_ms, ...template }] of Object.entries(preset.limits)) {
    const quota = quotas[name];
    if (!quota) continue;
    const limit: Limit = { ...template, quota };
    if (burst_ms && template.window_ms) {
      limit.burst = Math.max(1, Number((BigInt(quota) * BigInt(burst_ms)) / BigInt(template.window_ms)));
    }
    limits[name] = limit;
  }
  return limits;
}
