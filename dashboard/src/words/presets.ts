// The provider presets, from the data that the CLI and the clients use too. sdk/conformance/presets.md
// specifies the expansion.

import { open_quota, presets } from "../../../sdk/conformance/presets.json";
import type { Feedback, Limit } from "../api/types.ts";

type Template = Omit<Limit, "quota"> & { burst_ms?: number };

export interface Preset {
  description: string;
  limits: Record<string, Template>;
  settings: { feedback: Feedback; usage_days: number };
}

export const PRESETS = presets as unknown as Record<string, Preset>;

/** On an adaptive resource, a quota of at least this size is unknown. */
export const OPEN_QUOTA = open_quota;

function expand({ burst_ms, ...template }: Template, quota: number): Limit {
  const limit: Limit = { ...template, quota };
  if (burst_ms && template.window_ms) {
    limit.burst = Math.max(1, Number((BigInt(quota) * BigInt(burst_ms)) / BigInt(template.window_ms)));
  }
  return limit;
}

/** Returns the limits of a preset that have a quota. */
export function presetLimits(preset: Preset, quotas: Record<string, number>): Record<string, Limit> {
  const limits: Record<string, Limit> = {};
  for (const [name, template] of Object.entries(preset.limits)) {
    const quota = quotas[name];
    if (quota) limits[name] = expand(template, quota);
  }
  return limits;
}
