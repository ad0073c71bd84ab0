/** The fields of an acquire that protect a budget: the most that the request can use, and the prices that it needs. */

import type { Terms } from "../acquire.js";
import type { Plan } from "./attempt.js";
import { ESTIMATE } from "./profile.js";

/** Returns the terms of a request in a lane, whose name is encoded. */
export function termsOf(plan: Plan, lane: string): Terms {
  const work = plan.isEstimate && plan.endpoint.format ? plan.work : undefined;
  const speech = work?.amount ? { characters: work.amount } : undefined;
  const amounts = Object.entries(generated(plan, lane) ?? speech ?? {});
  const capped = amounts.map(([name, units]) => [name, Math.min(units, ESTIMATE.sample_max)]);
  return { earmark: capped.length > 0 ? Object.fromEntries(capped) : undefined, priced_by: work?.pricedBy };
}

/** Returns terms that cover those of all members of a pool, because any of them may grant the lease. */
export function widest(all: readonly Terms[]): Terms {
  let earmark: Record<string, number> | undefined;
  for (const [name, units] of all.flatMap((each) => Object.entries(each.earmark ?? {})))
    earmark = { ...earmark, [name]: Math.max(earmark?.[name] ?? 0, units) };
  return { earmark, priced_by: all.find((each) => each.priced_by)?.priced_by };
}

function generated(
  { endpoint, prompt, estimates, load, isEstimate }: Plan,
  lane: string,
): Record<string, number> | undefined {
  if (!prompt || endpoint.kind !== "generate" || typeof load === "number") return undefined;
  const name = ["output", "output_tokens"].find((each) => each in load);
  if (!name) return undefined;
  const most =
    prompt.maximum || Math.max(ESTIMATE.earmark_output, estimates.usualOutput(endpoint, prompt, lane));
  // A prompt that is expected to come from the cache may miss it.
  const mayMiss = isEstimate && prompt.measured > 2 * (load.input ?? 0);
  return mayMiss ? { input: prompt.measured, [name]: most } : { [name]: most };
}
