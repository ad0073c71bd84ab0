// The regions and nodes of the cluster, and their health.

import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { get, NODE_URL } from "../api/client.ts";
import type { ClusterView, HealthView, NodeHealth, NodeItem, Notice } from "../api/types.ts";
import type { Target } from "../words/snippets.ts";
import { usePath, usePolled } from "./polled.ts";

/** The node asks every other node for its report. */
const NODES_POLL_MS = 3_000;

/** The last view that any page has read. Use it for names, and `useHealth` for states. */
export const cluster = signal<ClusterView | null>(null);

async function readView(signal?: AbortSignal): Promise<ClusterView> {
  cluster.value = await get<ClusterView>("/v1/cluster", signal);
  return cluster.value;
}

/** Loads the cluster view if no page has done so. A failure leaves it unknown. */
export async function loadCluster(): Promise<void> {
  if (!cluster.value) await readView().catch(() => {});
}

export interface Health {
  view: ClusterView | null;
  error: string | undefined;
  /** Null until the nodes have been asked. */
  items: NodeItem[] | null;
  vitals: NodeHealth[];
  notices: Notice[];
}

/** Polls everything that a page shows about health. A silent node delays only `items`. */
export function useHealth(): Health {
  const { value: view, error } = usePolled(readView, []);
  const nodes = usePath<{ items: NodeItem[] }>("/v1/cluster/nodes", NODES_POLL_MS).value;
  const health = usePath<HealthView>("/v1/cluster/health").value;
  const items = nodes?.items ?? null;
  return { view, error: error?.text, items, vitals: health?.items ?? [], notices: health?.notices ?? [] };
}

/** Returns the target of code snippets, and loads the cluster view if necessary. */
export function useTarget(): Target {
  useEffect(() => void loadCluster(), []);
  return { origin: NODE_URL, view: cluster.value };
}

/** Returns the known regions, and `global`. */
export function placements(): string[] {
  return [...Object.keys(cluster.value?.regions ?? {}), "global"];
}
