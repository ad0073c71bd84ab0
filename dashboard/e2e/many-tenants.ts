// A node with 2,000 tenants, on which requests timed out last night.

import { expect } from "@playwright/test";
import type { StatsRange } from "../src/api/types.ts";
import { slots, Worker } from "./client.ts";
import { clockAt } from "./faketime.ts";
import { type Cluster, devNode, type Node, until } from "./node.ts";
import { MODEL_SETTINGS, spendPerMonth } from "./tenants.ts";

export const HOUR_MS = 3_600_000;
export const NIGHT = new Date((Math.floor(Date.now() / HOUR_MS) - 9) * HOUR_MS + 60_000);

export interface ManyTenants extends Cluster {
  admin: Worker;
  site: string;
  /** False for a static binary, whose clock libfaketime cannot shift. */
  isShifted: boolean;
}

/** 140 requests wait for two slots, and 138 of them time out. */
async function timeOut(worker: Worker): Promise<void> {
  await worker.put("export", slots(2));
  await Promise.all(Array.from({ length: 140 }, () => worker.acquire("export", { wait_ms: 2_000 })));
  await until(async () => {
    const { resources } = await worker.get<StatsRange>("/v1/stats?range=24h&resource=export");
    return resources.export?.timed_out?.at(-1) === 138;
  });
}

/** The tenant `big` has spent the most, but of a larger cap. */
async function seedTenants(worker: Worker): Promise<void> {
  await worker.putTemplate("tenants", "tenant:*", spendPerMonth(100));
  await worker.put("tenant:big", spendPerMonth(1_000));
  await worker.put("tenant:t1500", spendPerMonth(10));
  await worker.put("model", slots(100), { ...MODEL_SETTINGS, prices: { load: 1_000_000 } });
  const spent: Record<string, number> = { t0777: 99, t1500: 9.8, t1999: 97, big: 500 };
  const lanes = ["big", ...Array.from({ length: 1_999 }, (_, i) => `t${String(i + 1).padStart(4, "0")}`)];
  await worker.consume(
    "model",
    lanes.map((lane, i) => ({ lane, load: Math.round((spent[lane] ?? 1 + (i % 40)) * 1_000_000) })),
  );
  for (const name of ["tenant:t1999", "tenant:t1200"]) {
    const pause = {
      method: "POST",
      body: '{"reason":"unpaid invoice"}',
      headers: { "content-type": "application/json" },
    };
    expect((await fetch(`${worker.url}/v1/resources/${name}/pause`, pause)).ok).toBe(true);
  }
}

export async function manyTenants(): Promise<ManyTenants> {
  const cluster = await devNode([], clockAt(NIGHT));
  try {
    const [node] = cluster.nodes as [Node];
    const isShifted = node.hasLoaded("faketime");
    await timeOut(new Worker(node.url));
    await node.kill("SIGTERM");
    node.env = {};
    node.start();
    await node.ready();
    const admin = new Worker(node.url);
    await seedTenants(admin);
    return { ...cluster, admin, site: cluster.page(node), isShifted };
  } catch (failure) {
    await cluster.end();
    throw failure;
  }
}
