/** Conversions between the driver's JSON and the package's values. */

import process from "node:process";
import { type Lease, RateQueueError } from "../../src/index.js";

export type Fields = Record<string, unknown>;

interface Callback {
  callback: number;
  returns: unknown;
  raises: boolean;
  prices: Record<string, number> | null;
}

const LEASE = [
  ...["id", "resource", "lane", "charged", "waitedMs", "degraded", "fast"],
  ...["budgets", "limits", "overBudget", "spend", "expiresInMs", "released"],
] as (keyof Lease)[];

const snakeCase = (name: string) => name.replace(/(?<=[a-z])[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
export const camelCase = (name: string) => name.replace(/_([a-z])/g, (_, letter) => letter.toUpperCase());

function encode(_key: string, value: unknown): unknown {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return value ?? null;
  if (value instanceof Headers) return Object.fromEntries(value);
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [snakeCase(name), field]));
}

export function emit(message: Fields): void {
  process.stdout.write(`${JSON.stringify(message, encode)}\n`);
}

export function leaseFields(lease: Lease): Fields {
  const fields = {
    ...Object.fromEntries(LEASE.map((name) => [name, lease[name]])),
    lost: lease.signal.aborted,
  };
  try {
    return { ...fields, fencingToken: lease.fencingToken };
  } catch {
    // A fast grant has no fencing token, and a lost lease withholds it.
    return fields;
  }
}

export function errorFields(error: Error): Fields {
  const { name, message } = error;
  if (error instanceof RateQueueError)
    return { ...error, limits: Reflect.get(error, "limits"), kind: name, message };
  const isTransport = ["fetch failed", "terminated"].includes(message) || "code" in error;
  const kind = name === "AbortError" ? "Cancelled" : isTransport ? "TransportError" : name;
  return { kind, message: error.stack };
}

function priceOf(units: Record<string, number>, prices: Record<string, number>): number {
  return Object.entries(prices).reduce((sum, [unit, price]) => sum + price * (units[unit] ?? 0), 0) / 1e6;
}

export function argument(value: unknown): unknown {
  if (typeof value !== "object" || value === null || !("callback" in value)) return value;
  const { callback, returns, raises, prices } = value as Callback;
  return (...args: unknown[]) => {
    emit({ callback, args });
    if (raises) throw new Error("the callback has failed");
    if (prices) return priceOf(args[1] as Record<string, number>, prices);
    return returns;
  };
}

/** Returns options for any function of the package, which checks them itself. */
export function optionsOf(options: Fields): object {
  return Object.fromEntries(Object.entries(options).map(([name, it]) => [camelCase(name), argument(it)]));
}
