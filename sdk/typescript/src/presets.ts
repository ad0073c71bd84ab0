/** Resource definitions for providers. `sdk/conformance/presets.md` defines the data and the rules. */

import { OPEN_QUOTA, PRESETS } from "./data.generated.js";
import type { Definition, Limit, Resource } from "./types.js";
import { checkInteger, checkOptions, isObject } from "./validate.js";

const MINUTE_MS = 60_000;

type Quotas<Name extends string> = { [K in Name]?: number | undefined };
type Entry = Omit<Limit, "quota"> & { burst_ms?: number };

interface Preset {
  limits: Record<string, Entry>;
  settings: Omit<Resource, "limits">;
  fallback: { burst_ms: Record<string, number>; headroom_percent: number };
}

function expand({ limits: entries, settings }: Preset, quotas: Quotas<string> = {}): Resource {
  checkOptions(quotas, Object.keys(entries));
  const isOpen = Object.values(quotas).every((quota) => quota === undefined);
  const limits: Record<string, Limit> = {};
  for (const [name, entry] of Object.entries(entries)) {
    const quota = isOpen ? OPEN_QUOTA : quotas[name];
    if (quota === undefined) continue;
    const limit = limitOf(entry, checkInteger(name, quota, 1));
    if (limit.burst && limit.window_ms === MINUTE_MS) limit.preset_burst = limit.burst;
    limits[name] = limit;
  }
  return { limits, ...structuredClone(settings) };
}

function limitOf({ burst_ms, ...fields }: Entry, quota: number): Limit {
  if (burst_ms === undefined) return { ...fields, quota };
  const burst = Number((BigInt(quota) * BigInt(burst_ms)) / BigInt(fields.window_ms ?? 1));
  return { ...fields, quota, burst: Math.max(burst, 1) };
}

/**
 * Adaptive resource definitions for `rq.resources.put` and `rq.templates.put`, built from a
 * provider's quotas: requests (`r`), tokens (`t`), input tokens (`it`) or output tokens (`ot`), per
 * minute (`pm`) or per day (`pd`). Gemini's `rpd` resets at midnight Pacific time.
 *
 * Without any quota, the resource learns the quotas from the provider's responses.
 */
export const presets = {
  openai: (quotas?: Quotas<"rpm" | "tpm" | "rpd" | "tpd">): Resource => expand(PRESETS.openai, quotas),
  azure: (quotas?: Quotas<"rpm" | "tpm">): Resource => expand(PRESETS.azure, quotas),
  anthropic: (quotas?: Quotas<"rpm" | "itpm" | "otpm">): Resource => expand(PRESETS.anthropic, quotas),
  bedrock: (quotas?: Quotas<"rpm" | "tpm">): Resource => expand(PRESETS.bedrock, quotas),
  gemini: (quotas?: Quotas<"rpm" | "tpm" | "rpd">): Resource => expand(PRESETS.gemini, quotas),
  groq: (quotas?: Quotas<"rpm" | "tpm" | "rpd" | "tpd">): Resource => expand(PRESETS.groq, quotas),
};

/**
 * Returns the 0.2.0 form of a definition that came from a preset, `needs_upgrade` if that preset
 * has no quotas, and undefined for any other definition.
 * @internal
 */
export function fallbackOf<T extends Definition>(definition: T): T | "needs_upgrade" | undefined {
  if (!isObject(definition?.limits)) return undefined;
  const [best] = Object.values<Preset>(PRESETS)
    .map((preset) => ({ preset, matches: matching(preset, definition) }))
    .sort(
      (a, b) =>
        b.matches.length - a.matches.length ||
        b.preset.fallback.headroom_percent - a.preset.fallback.headroom_percent,
    );
  if (!best || best.matches.length === 0) return undefined;
  const { settings, fallback } = best.preset;
  const older = { ...definition };
  const hasPresetDays = definition.usage_days === settings.usage_days;
  if (hasPresetDays) delete older.usage_days;
  if (definition.feedback?.adaptive !== true) return hasPresetDays ? older : undefined;
  if (best.matches.every(([, limit]) => limit.quota >= OPEN_QUOTA)) return "needs_upgrade";

  const limits = { ...definition.limits };
  for (const [name, limit] of best.matches) {
    const burst_ms = fallback.burst_ms[name];
    if (burst_ms !== undefined) limits[name] = limitOf({ ...limit, burst_ms }, limit.quota);
  }
  const { adaptive: _, ...feedback } = definition.feedback;
  if (feedback.headroom_percent === settings.feedback?.headroom_percent) {
    feedback.headroom_percent = fallback.headroom_percent;
  }
  return { ...older, limits, feedback };
}

/** Returns the limits of a definition that are still as the preset made them. */
function matching(preset: Preset, { limits }: Definition): [string, Limit][] {
  return Object.entries(preset.limits).flatMap(([name, entry]): [string, Limit][] => {
    // A quota in currency is no integer, and a burst in currency differs from the expected one.
    const limit = limits?.[name] as Limit | undefined;
    if (!limit || !Number.isInteger(limit.quota)) return [];
    const expected = Object.entries(limitOf(entry, limit.quota));
    return expected.every(([field, value]) => limit[field as keyof Limit] === value) ? [[name, limit]] : [];
  });
}
