// Two priced models that charge a budget for each tenant.

import { perMinute, type Worker } from "./client.ts";

export const spendPerMonth = (amount: number) => ({
  spend_per_month: { kind: "rate", quota: amount * 1_000_000, period: "month", cost: "spend" },
});

export const MODEL_LIMITS = perMinute("tpm", 10_000_000_000);
export const MODEL_SETTINGS = {
  budgets: ["tenant:{lane}"],
  prices: { input: 2_500_000, output: 10_000_000, cache_read: 1_250_000 },
  usage_days: 35,
};

/** Costs 3.50 at these prices. */
export const LOAD = { input: 1_000_000, output: 100_000 };

/** Creates the models `a` and `b`, and returns their prefix. It is unique, because usage outlives a test. */
export async function seedModels(worker: Worker, more: Record<string, unknown> = {}): Promise<string> {
  const prefix = `${crypto.randomUUID().slice(0, 8)}/`;
  await worker.putTemplate("tenants", "tenant:*", spendPerMonth(10));
  for (const name of ["a", "b"])
    await worker.put(prefix + name, MODEL_LIMITS, { ...MODEL_SETTINGS, ...more });
  return prefix;
}

/** Acquires and releases `LOAD` once for each lane. */
export function spend(worker: Worker, name: string, ...lanes: string[]): Promise<void> {
  return worker.consume(
    name,
    lanes.map((lane) => ({ lane, load: LOAD })),
  );
}
