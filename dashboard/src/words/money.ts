// Formats money. The API counts millionths of a currency that it does not name, so there is no symbol.

import type { Limit } from "../api/types.ts";
import { count, NONE } from "./format.ts";

export const MILLION = 1_000_000n;

/** Formats millionths exactly, with two to six decimals: `1,200.00`, `0.0075`. */
export function money(millionths: number | bigint | null | undefined): string {
  if (millionths == null) return NONE;
  const value = BigInt(millionths);
  const fraction = String(value % MILLION).padStart(6, "0");
  return `${count(value / MILLION)}.${fraction.replace(/0{1,4}$/, "")}`;
}

/** Formats millionths exactly and without separators, as a field takes them. */
export function plainMoney(millionths: number): string {
  return money(millionths).replaceAll(",", "");
}

/** Returns a formatter that gives all amounts of a column the same number of decimals, so that they line up. */
export function alignedMoney(column: (bigint | null)[]): (millionths: bigint | null) => string {
  const decimalsOf = (amount: bigint | null) => money(amount).split(".")[1]?.length ?? 0;
  const decimals = Math.max(0, ...column.map(decimalsOf));
  return (amount) => (amount === null ? NONE : money(amount) + "0".repeat(decimals - decimalsOf(amount)));
}

/** Returns true if a limit is shown as money. The name matters because `spend` can be an ordinary dimension. */
export function isSpend(name: string, limit: Pick<Limit, "cost"> | undefined): boolean {
  return name.startsWith("spend_per_") && limit?.cost?.trim() === "spend";
}

/** Returns the formatter for the quota and usage of a limit. */
export function unitsOf(
  name: string,
  limit: Limit | undefined,
): (units: number | null | undefined) => string {
  return isSpend(name, limit) ? money : count;
}

/** The server rejects a smaller integer as a cap, or as a price, because it looks like currency. */
const CAP_MIN = 100_000;
const PRICE_MIN = 1_000;

interface Amounts {
  limits?: Record<string, Partial<Pick<Limit, "cost" | "quota" | "burst">> | null>;
  prices?: Record<string, number>;
}

function spelled(millionths: number | null | undefined, min: number): unknown {
  return millionths && millionths < min ? money(millionths) : millionths;
}

/** Spells the small amounts of a definition as currency. For a patch, `current` has the limits' costs. */
export function withCurrency(body: Amounts, current: Record<string, Limit> = {}): object {
  const limits = Object.entries(body.limits ?? {}).map(([name, limit]) =>
    limit && isSpend(name, { ...current[name], ...limit })
      ? [name, { ...limit, quota: spelled(limit.quota, CAP_MIN), burst: spelled(limit.burst, CAP_MIN) }]
      : [name, limit],
  );
  const prices = Object.entries(body.prices ?? {}).map(([key, price]) => [key, spelled(price, PRICE_MIN)]);
  return {
    ...body,
    ...(body.limits && { limits: Object.fromEntries(limits) }),
    ...(body.prices && { prices: Object.fromEntries(prices) }),
  };
}
