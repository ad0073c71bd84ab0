/** The application's own price of a request. */

import type { Charge } from "./providers/attempt.js";
import type { Items } from "./providers/bill.js";
import type { Report } from "./reports.js";
import type { Cost, CostDetails } from "./types.js";
import { invalid } from "./validate.js";

const NO_TOKENS = { input: 0, output: 0, cache_read: 0, cache_write: 0 };
const DECIMAL = /^\d+(\.\d+)?(e[+-]?\d+)?$/i;
/** The digits of an amount that count. Later ones are the noise of binary arithmetic, as in `0.1 + 0.2`. */
const DIGITS = 15;

/**
 * Returns the fields of a release that state the spend, or none if the resource's prices apply. Unless the whole
 * charge is an estimate, the guessed units get their own share. Throws if the function does, or returns an invalid amount.
 */
export function spendOf(
  cost: Cost,
  model: string | undefined,
  { units, guessed }: Items,
  details: CostDetails,
  { estimated, estimated_part }: Charge,
): Pick<Report, "spend" | "estimated_spend"> {
  const price = (usage: Items["units"]) => millionths(cost(model, { ...NO_TOKENS, ...usage }, details));
  const spend = price(units);
  if (spend === undefined) return {};
  if (estimated) return { spend };
  if (Object.keys(guessed).length === 0) return estimated_part ? { spend, estimated_spend: 0 } : { spend };
  const known = Object.entries(units).map(([name, amount]) => [name, amount - (guessed[name] ?? 0)]);
  return { spend, estimated_spend: Math.max(spend - (price(Object.fromEntries(known)) ?? 0), 0) };
}

function millionths(amount: unknown): number | undefined {
  if (amount == null) return undefined;
  // The result of an async function is invalid, and its rejection must not end the process.
  if (amount instanceof Promise) amount.catch(() => {});
  const isNumber = typeof amount === "number" || (typeof amount === "string" && DECIMAL.test(amount));
  const exact = isNumber ? Number((Number(amount) * 1e6).toPrecision(DIGITS)) : Number.NaN;
  if (exact >= 0 && exact <= Number.MAX_SAFE_INTEGER) return Math.ceil(exact);
  throw invalid("cost", amount, 'whole currency that is not negative, such as 0.25 or "0.25"');
}
