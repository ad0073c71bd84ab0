/** Resource definitions for providers. `sdk/conformance/presets.md` defines the data and the rules. */

import { OPEN_QUOTA, PRESETS } from "./data.generated.js";
import type { Limit, Resource } from "./types.js";
import { checkInteger, checkOptions } from "./validate.js";

const MINUTE_MS = 60_000;

type Quotas<Name extends string> = { [K in Name]?: number | undefined };
type Entry = Omit<Limit, "quota"> & { burst_ms?: number };

interface Preset {
  limits: Record<string, Entry>;
  settings: Omit<Resource, "limits">;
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
