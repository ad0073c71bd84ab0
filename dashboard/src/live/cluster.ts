// Regions, nodes and leaders. They are loaded at the start, after a leader change, and periodically.

import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { failureWords, get, NODE_URL } from "../api/client.ts";
import type { Link } from "../api/events.ts";
import type { ClusterView, NodeItem } from "../api/types.ts";
import type { Target } from "../words/snippets.ts";

export const cluster = signal<ClusterView | null>(null);
/** Null until it is loaded. */
export const nodes = signal<NodeItem[] | null>(null);
export const clusterError = signal<string | null>(null);
/** The node's reachability, for views without an event stream. */
export const clusterLink = signal<Link>({ state: "connecting" });

let pollMs = 0;
let reading: Promise<void> | null = null;
let again = false;

async function read(): Promise<void> {
  try {
    cluster.value = await get<ClusterView>("/v1/cluster");
    clusterError.value = null;
    clusterLink.value = { state: "live" };
  } catch (error) {
    const before = clusterLink.value;
    const why = failureWords(error);
    clusterError.value = why;
    const since = before.state === "lost" ? before.since : Date.now();
    clusterLink.value = { state: "lost", since, why, retryAt: Date.now() + pollMs };
  }
}

/** Loads the cluster view. Calls during a load cause one more load after it. */
export function readCluster(): Promise<void> {
  if (reading) {
    again = true;
    return reading;
  }
  reading = read().finally(() => {
    reading = null;
    if (again) {
      again = false;
      void readCluster();
    }
  });
  return reading;
}

export async function readNodes(): Promise<void> {
  try {
    nodes.value = (await get<{ items: NodeItem[] }>("/v1/cluster/nodes")).items;
  } catch (error) {
    clusterError.value = failureWords(error);
  }
}

/** Polls while a view that shows the cluster is mounted. Returns a function that stops polling. */
export function watchCluster(everyMs: number, withNodes: boolean): () => void {
  pollMs = everyMs;
  let stopped = false;
  let timer: ReturnType<typeof setTimeout>;
  const round = async () => {
    if (!document.hidden) {
      await readCluster();
      if (withNodes) await readNodes();
    }
    if (!stopped) timer = setTimeout(round, everyMs);
  };
  void round();
  return () => {
    stopped = true;
    clearTimeout(timer);
  };
}

/** Returns the target of code snippets, and loads the cluster view if necessary. */
export function useTarget(): Target {
  useEffect(() => {
    if (!cluster.value) void readCluster();
  }, []);
  return { origin: NODE_URL, view: cluster.value };
}

/** Returns the known regions, and `global`. */
export function placements(): string[] {
  return [...Object.keys(cluster.value?.regions ?? {}), "global"];
}
