// Real nodes for the tests: each test has its own, on ports that are free, and ends only what it has started.

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  type ClusterOptions,
  launchCluster,
  launchNode,
  type Node,
} from "../../sdk/typescript/test/launcher.ts";
import type { Network } from "./network.ts";
import { freePorts } from "./ports.ts";
import { type Site, serveDist } from "./site.ts";

export { BINARY, Node, writeClusterFile } from "../../sdk/typescript/test/launcher.ts";

/** The time after which a wait for an event fails. It has room for a machine that is very busy. */
export const DEADLINE_MS = 40_000;

/** A short pause between two looks at a condition. */
export function soon(): Promise<void> {
  return new Promise((done) => setTimeout(done, 25));
}

export async function until<T>(look: () => Promise<T | null | undefined | false>): Promise<T> {
  let last: unknown;
  for (const end = Date.now() + DEADLINE_MS; Date.now() < end; ) {
    try {
      const found = await look();
      if (found) return found;
    } catch (error) {
      last = error;
    }
    await soon();
  }
  throw new Error(`it did not come about: ${look} ${last ?? ""}`);
}

export interface Cluster {
  nodes: Node[];
  /** Where the dashboard of a node is. */
  page: (node: Node) => string;
  end: () => Promise<void>;
}

/** The page comes from the node; with DASHBOARD_DIST=1 from dist, before the same node. */
async function sites(nodes: Node[], data: string): Promise<Site[]> {
  return process.env.DASHBOARD_DIST
    ? Promise.all(nodes.map((node) => serveDist(() => node.url, join(data, "ca.crt"))))
    : [];
}

async function clusterOf(nodes: Node[], data: string): Promise<Cluster> {
  const served = await sites(nodes, data);
  return {
    nodes,
    page: (node) => served[nodes.indexOf(node)]?.url ?? node.url,
    end: async () => {
      await Promise.all(served.map((site) => site.close()));
      await Promise.all(nodes.map((node) => node.kill()));
      await rm(data, { recursive: true, force: true });
    },
  };
}

/** A development node, optionally with further flags and environment variables. */
export async function devNode(flags: string[] = [], env: Record<string, string> = {}): Promise<Cluster> {
  const data = await mkdtemp(join(tmpdir(), "ratequeue-e2e-"));
  const node = await launchNode(data, flags, env);
  await node.ready();
  return clusterOf([node], data);
}

/** Three nodes, spread over the regions in turn. */
export function threeNodes(name = "e2e", regions = ["eu"]): Promise<Cluster> {
  return startCluster(
    name,
    [0, 1, 2].map((i) => regions[i % regions.length] as string),
  );
}

interface Options extends ClusterOptions {
  /** Peers connect through this network. */
  network?: Network;
}

/** The administrator key and the CA file of a secure cluster. */
interface Credentials {
  key: string;
  ca: string;
}

/** Starts a node in each of `placements`, with ids from 1. */
export async function startCluster(
  name: string,
  placements: string[],
  { network, ...options }: Options = {},
): Promise<Cluster & Credentials> {
  const data = await mkdtemp(join(tmpdir(), "ratequeue-e2e-"));
  const ports = await freePorts(2 * placements.length);
  const members = await Promise.all(
    placements.map(async (region, i) => {
      const [http, listen] = ports.slice(2 * i) as [number, number];
      const peer = `127.0.0.1:${(await network?.relay(i + 1, listen)) ?? listen}`;
      const relayed = network ? ["--peer", `127.0.0.1:${listen}`, "--advertise-peer", peer] : [];
      return { id: i + 1, region, http: `127.0.0.1:${http}`, peer, flags: [...relayed, "--drain", "0"] };
    }),
  );
  const { nodes, ca, key } = await launchCluster(data, name, members, options);
  if (!options.secure) await Promise.all(nodes.map((node) => node.ready()));
  return { ...(await clusterOf(nodes, data)), ca, key };
}
