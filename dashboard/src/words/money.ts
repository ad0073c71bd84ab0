// Formats money. The API counts millionths of a currency that it does not name, so there is no symbol.

import type { Limit } from "../api/types.ts";
import { count, NONE } from "./format.ts";

export const MILLION = 1_000_000n;
const CENT = 10_000n;

/** Formats millionths exactly, with two to six decimals: `1,200.00`, `0.0075`. */
export function money(millionths: number | bigint | null | undefined): string {
  if (millionths == null) return NONE;
  const value = BigInt(millionths);
  const fraction = String(value % MILLION).padStart(6, "0");
  return `${count(value / MILLION)}.${fraction.replace(/0{1,4}$/, "")}`;
}

/** Formats millionths with two decimals. An amount below 0.01 stays exact, so that it does not look free. */
export function roundedMoney(millionths: number | bigint | null): string {
  if (millionths === null || millionths < CENT) return money(millionths);
  const cents = (BigInt(millionths) + CENT / 2n) / CENT;
  return money(cents * CENT);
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
