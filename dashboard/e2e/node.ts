// Real nodes for the tests: each test has its own, on ports that are free, and ends only what it has started.

import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import type { Network } from "./network.ts";
import { freePorts } from "./ports.ts";
import { type Site, serveDist } from "./site.ts";

export const BINARY = resolve(process.env.RATEQUEUE_BINARY ?? "../target/debug/ratequeue");

/** The time after which a wait for an event fails. It has room for a machine that is very busy. */
export const DEADLINE_MS = 40_000;

export class Node {
  output = "";
  process: ChildProcess;

  constructor(
    readonly args: string[],
    public url = "",
    readonly binary = BINARY,
    public env: Record<string, string> = {},
  ) {
    this.process = this.#spawn();
  }

  #spawn(): ChildProcess {
    const child = spawn(this.binary, this.args, {
      stdio: ["ignore", "pipe", "pipe"],
      env: { ...process.env, ...this.env },
    });
    const keep = (chunk: Buffer) => {
      this.output += chunk.toString();
    };
    child.stdout.on("data", keep);
    child.stderr.on("data", keep);
    return child;
  }

  start(): void {
    this.output = "";
    this.process = this.#spawn();
  }

  /** Resolves once the output has what is looked for. */
  async says(what: RegExp): Promise<RegExpExecArray> {
    for (const end = Date.now() + DEADLINE_MS; Date.now() < end; ) {
      const found = what.exec(this.output);
      if (found) return found;
      if (this.process.exitCode !== null) break;
      await soon();
    }
    throw new Error(`the node did not say ${what}:\n${this.output}`);
  }

  /** Reads the node's address from its output, and waits until it serves requests. */
  async ready(): Promise<void> {
    this.url = (await this.says(/listens on (http:\/\/[\d.]+:\d+)[,.]/))[1] ?? "";
    await until(async () => (await fetch(`${this.url}/readyz`)).ok);
  }

  /** Returns false for a preloaded library if the binary is static. */
  hasLoaded(library: string): boolean {
    return readFileSync(`/proc/${this.process.pid}/maps`, "utf8").includes(library);
  }

  async kill(how: NodeJS.Signals = "SIGKILL"): Promise<void> {
    const { process: child } = this;
    if (child.exitCode !== null || child.signalCode !== null) return;
    const ended = new Promise((done) => child.once("exit", done));
    child.kill(how);
    await ended;
  }
}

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
  const node = new Node(["dev", ...flags, "--http", "127.0.0.1:0", "--data", data], "", BINARY, env);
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

interface Options {
  /** Peers connect through this network. */
  network?: Network;
  env?: Record<string, string>;
  /** Uses TLS and API keys. */
  secure?: boolean;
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
  { network, env, secure }: Options = {},
): Promise<Cluster & Credentials> {
  const data = await mkdtemp(join(tmpdir(), "ratequeue-e2e-"));
  const ports = await freePorts(2 * placements.length);
  const members = await Promise.all(
    placements.map(async (region, i) => {
      const [http, listen] = ports.slice(2 * i) as [number, number];
      const peer = (await network?.relay(i + 1, listen)) ?? listen;
      return { id: i + 1, region, http, listen, peer };
    }),
  );
  const file = join(data, "cluster.toml");
  const tables = [...new Set(placements)].map((region) => {
    const lines = members
      .filter((member) => member.region === region)
      .map(
        ({ id, http, peer }) => `  { id = ${id}, http = "127.0.0.1:${http}", peer = "127.0.0.1:${peer}" },`,
      );
    return `[regions.${region}]\nnodes = [\n${lines.join("\n")}\n]\n`;
  });
  await writeFile(file, `name = "${name}"\n\n${tables.join("\n")}`);

  const ca = join(data, "ca.crt");
  for (const kind of secure ? ["ca", "node"] : []) {
    execFileSync(BINARY, ["cert", kind, "--cluster", file, "--dir", data], { stdio: "pipe" });
  }

  const nodes = members.map(({ id, http, listen, peer }) => {
    const args = ["node", "--cluster", file, "--id", String(id), "--data", join(data, String(id))];
    if (network) args.push("--peer", `127.0.0.1:${listen}`, "--advertise-peer", `127.0.0.1:${peer}`);
    if (secure) args.push("--certs", data, "--auth=on");
    return new Node(
      [...args, "--drain", "0"],
      `${secure ? "https" : "http"}://127.0.0.1:${http}`,
      BINARY,
      env,
    );
  });
  await Promise.all(nodes.map((node) => node.says(/listens on/)));
  const init = new Node(["cluster", "init", "--cluster", file, ...(secure ? ["--ca", ca] : [])]);
  await new Promise((done) => init.process.once("close", done));
  if (init.process.exitCode !== 0) throw new Error(init.output);
  if (!secure) await Promise.all(nodes.map((node) => node.ready()));
  return { ...(await clusterOf(nodes, data)), ca, key: /rq_\w+/.exec(init.output)?.[0] ?? "" };
}
