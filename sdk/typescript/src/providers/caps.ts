/** Lowers an estimate to what a resource can ever grant, so that the provider decides whether it is too large. */

import type { Limit } from "../types.js";

export type Tokens = { input: number; output: number };
/** The largest `input`, `output` and `load`, which is their sum. */
export type Caps = { input?: number; output?: number; load?: number };
/** The fields of the error `load-exceeds-capacity`. */
export type Excess = { cost: number | undefined; capacity: number | undefined };

const COSTS = new Map<string | undefined, keyof Caps>([
  ["input", "input"],
  ["input_tokens", "input"],
  ["output", "output"],
  ["output_tokens", "output"],
  ["load", "load"],
]);

export function capsOfLimits(limits: Readonly<Record<string, Limit>>): Caps {
  const caps: Caps = {};
  for (const { cost, quota, burst = quota, overdraft } of Object.values(limits)) {
    const name = COSTS.get(cost);
    const capacity = overdraft ? Math.max(burst, quota) : burst;
    if (name && Number.isInteger(capacity)) caps[name] = Math.min(caps[name] ?? Infinity, capacity);
  }
  return caps;
}

/** Returns the capacity that the server named when it rejected the cost of a load as too large. */
export function capsOfRejection({ cost, capacity }: Excess, { input, output }: Tokens): Caps {
  const costs = Object.entries({ input, output, load: input + output });
  const name = costs.find(([, amount]) => amount === cost)?.[0];
  return name && capacity !== undefined ? { [name]: capacity } : {};
}

export function capped(load: Tokens, caps: Caps): Tokens {
  const total = caps.load ?? Number.MAX_SAFE_INTEGER;
  const input = Math.min(load.input, caps.input ?? total, total);
  return { input, output: Math.min(load.output, caps.output ?? total, total - input) };
}
