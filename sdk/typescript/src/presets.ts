import { PRESETS } from "./data.generated.js";
import type { Limit, Resource } from "./types.js";
import { checkInteger, checkOptions, invalid } from "./validate.js";

type Quotas<Name extends string> = { [K in Name]?: number | undefined };

interface Preset {
  limits: Record<string, Omit<Limit, "quota"> & { burst_ms?: number }>;
  settings: Omit<Resource, "limits">;
}

function expand({ limits: templates, settings }: Preset, quotas: Quotas<string>): Resource {
  checkOptions(quotas, Object.keys(templates));
  const limits: Record<string, Limit> = {};
  for (const [name, { burst_ms, ...template }] of Object.entries(templates)) {
    if (quotas[name] === undefined) continue;
    const quota = checkInteger(name, quotas[name], 1);
    const burst = burst_ms && Number((BigInt(quota) * BigInt(burst_ms)) / BigInt(template.window_ms ?? 1));
    limits[name] = { ...template, quota, ...(burst === undefined ? {} : { burst: Math.max(burst, 1) }) };
  }
  if (Object.keys(limits).length === 0) {
    throw invalid("quotas", quotas, `at least one of ${Object.keys(templates).join(", ")}`);
  }
  return { limits, ...structuredClone(settings) };
}

/**
 * Resource definitions for `rq.resources.put`, built from a provider's quotas: requests (`r`),
 * tokens (`t`), input tokens (`it`) or output tokens (`ot`), per minute (`pm`) or per day (`pd`).
 * Gemini's `rpd` resets at midnight Pacific time.
 */
export const presets = {
  openai: (quotas: Quotas<"rpm" | "tpm" | "rpd" | "tpd">): Resource => expand(PRESETS.openai, quotas),
  azure: (quotas: Quotas<"rpm" | "tpm">): Resource => expand(PRESETS.azure, quotas),
  anthropic: (quotas: Quotas<"rpm" | "itpm" | "otpm">): Resource => expand(PRESETS.anthropic, quotas),
  gemini: (quotas: Quotas<"rpm" | "tpm" | "rpd">): Resource => expand(PRESETS.gemini, quotas),
  groq: (quotas: Quotas<"rpm" | "tpm" | "rpd" | "tpd">): Resource => expand(PRESETS.groq, quotas),
};
