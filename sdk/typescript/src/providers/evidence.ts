/**
 * Reads from a response's rate-limit headers whether the provider counts `max_tokens`.
 *
 * A request has a prompt of 800 tokens and a maximum of 16,000. If its success leaves 800 tokens of
 * the quota in use, the maximum was not counted. If it is rejected while 9,000 are left, it was. Most
 * responses show neither, because other requests use the quota too.
 */

import { ESTIMATE } from "./profile.js";
import type { Quota } from "./quotas.js";
import type { Endpoint, Prompt } from "./request.js";

/** A reservation below the prompt divided by this is lost in the error of the prompt's size. */
const PROMPT_PARTS = 8;
/** The tokens in use match a charge if they differ from it by at most the charge divided by this. */
const MATCH_PARTS = 50;

/** Returns true if a success has used less than the midpoint of `input` and of its charge with a reservation. */
export function refutes(endpoint: Endpoint, prompt: Prompt, quotas: Quota[], input: number): boolean {
  const charge = distinctCharge(endpoint, prompt, input);
  return charge > 0 && spentOf(quotas).some((spent) => 2 * spent < input + charge);
}

/** Returns true if a success has used just its charge with a reservation, which may also be a coincidence. */
export function suggests(endpoint: Endpoint, prompt: Prompt, quotas: Quota[]): boolean {
  const charge = distinctCharge(endpoint, prompt, prompt.measured);
  return charge > 0 && spentOf(quotas).some((spent) => MATCH_PARTS * Math.abs(spent - charge) <= charge);
}

/** Returns true if a 429 has left space for the prompt, but not for a reservation. */
export function confirms(endpoint: Endpoint, prompt: Prompt, quotas: Quota[]): boolean {
  if (lacksTokens(prompt, quotas) || quotas.some(({ remaining }) => remaining === 0)) return false;
  const charge = distinctCharge(endpoint, prompt, prompt.measured);
  return quotas.some(({ unit, remaining }) => unit === "tokens" && remaining < charge);
}

/** Returns true if a 429 has left at most the prompt and a quarter more, which allows for the error of its size. */
export function lacksTokens({ measured }: Prompt, quotas: Quota[]): boolean {
  return quotas.some(({ unit, remaining }) => unit === "tokens" && 4 * remaining <= 5 * measured);
}

/** Returns the charge with a reservation, or 0 if headers cannot tell it from `input`. */
function distinctCharge(endpoint: Endpoint, prompt: Prompt, input: number): number {
  const reserved = endpoint.reservedOutput(prompt, input);
  return reserved > Math.max(ESTIMATE.initial_output, input / PROMPT_PARTS) ? input + reserved : 0;
}

function spentOf(quotas: Quota[]): number[] {
  return quotas.flatMap(({ unit, limit, remaining }) =>
    unit === "tokens" && limit ? limit - remaining : [],
  );
}
