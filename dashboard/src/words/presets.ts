// The provider presets, from the data that the CLI and the clients use too. sdk/conformance/presets.md
// specifies the expansion and the plain form.

import { open_quota, presets } from "../../../sdk/conformance/presets.json";
import type { Feedback, Limit } from "../api/types.ts";

type Template = Omit<Limit, "quota"> & { burst_ms?: number };

export interface Preset {
  description: string;
  limits: Record<string, Template>;
  settings: { feedback: Feedback; usage_days: number };
  /** The differences of the definition that is not adaptive. */
  plain: { burst_ms: Record<string, number>; headroom_percent: number };
}

export interface Definition {
  /** The pattern, if this is a template. */
  match?: string;
  limits: Record<string, Limit>;
  feedback?: Feedback;
  usage_days?: number;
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

/** The limits of a preset that have a quota. Without any quota, all of them are open. */
export function presetLimits(preset: Preset, quotas: Record<string, number>): Record<string, Limit> {
  const limits: Record<string, Limit> = {};
  const isOpen = Object.keys(quotas).length === 0;
  for (const [name, template] of Object.entries(preset.limits)) {
    const quota = isOpen ? OPEN_QUOTA : quotas[name];
    if (quota) limits[name] = expand(template, quota);
  }
  return limits;
}

function matchingLimits(preset: Preset, { limits }: Definition): [string, Limit][] {
  return Object.entries(limits).filter(([name, limit]) => {
    const template = Object.hasOwn(preset.limits, name) ? preset.limits[name] : undefined;
    const fields = template ? Object.entries(expand(template, limit.quota)) : null;
    return fields?.every(([field, value]) => limit[field as keyof Limit] === value);
  });
}

/** Returns the form of a preset that is not adaptive, or null if the definition is no adaptive preset. */
export function plainForm<T extends Definition>(definition: T): T | "needs_pace" | null {
  const { adaptive, ...feedback } = definition.feedback ?? {};
  const [best] = Object.values(PRESETS)
    .map((preset) => ({ preset, matching: matchingLimits(preset, definition) }))
    .sort(
      (a, b) =>
        b.matching.length - a.matching.length ||
        b.preset.plain.headroom_percent - a.preset.plain.headroom_percent,
    );
  if (!adaptive || !best?.matching.length) return null;
  const { preset, matching } = best;
  if (matching.every(([, limit]) => limit.quota >= OPEN_QUOTA)) return "needs_pace";

  const limits = { ...definition.limits };
  for (const [name, limit] of matching) {
    const burst_ms = preset.plain.burst_ms[name];
    if (burst_ms) limits[name] = expand({ ...limit, burst_ms }, limit.quota);
  }
  if (feedback.headroom_percent === preset.settings.feedback.headroom_percent) {
    feedback.headroom_percent = preset.plain.headroom_percent;
  }
  const plain = { ...definition, limits, feedback };
  if (plain.usage_days === preset.settings.usage_days) delete plain.usage_days;
  return plain;
}
