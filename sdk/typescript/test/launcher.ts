/** Starts real nodes. The dashboard's browser tests use this file too, so it imports only modules of Node.js. */

import assert from "node:assert/strict";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

// This file runs from test/ for the dashboard, and from build/test/ for the client.
const PACKAGE = fileURLToPath(import.meta.url.replace(/(build\/)?test\/launcher\.[jt]s$/, ""));
export const BINARY = resolve(
  process.env.RATEQUEUE_BINARY ?? process.env.RATEQUEUE_BIN ?? join(PACKAGE, "../../target/debug/ratequeue"),
);
/** Enough for a node to start on a very busy machine. */
const START_MS = 40_000;

const children: ChildProcess[] = [];
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
});

export async function kill(child: ChildProcess, signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
  if (child.kill(signal)) await once(child, "exit");
}

export async function killAll(): Promise<void> {
  await Promise.all(children.map((child) => kill(child)));
}

/** Polls until the probe returns a truthy value. */
export async function until<T>(probe: () => T | Promise<T>, withinMs = 30_000): Promise<NonNullable<T>> {
  const deadline = Date.now() + withinMs;
  for (;;) {
    const value = await probe();
    if (value) return value;
    assert.ok(Date.now() < deadline, `timed out waiting for ${probe}`);
    await sleep(20);
  }
}

/** The process of a node, or of another program. It starts at once. */
export class Node {
  /** Standard output and standard error since the last start. */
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
    const env = { ...process.env, ...this.env };
    const child = spawn(this.binary, this.args, { stdio: ["ignore", "pipe", "pipe"], env });
    children.push(child);
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (data) => (this.output += data));
    return child;
  }

  /** Restarts a process that has ended. */
  start(): void {
    this.output = "";
    this.process = this.#spawn();
  }

  kill(signal?: NodeJS.Signals): Promise<void> {
    return kill(this.process, signal);
  }

  /** Waits for a pattern in the output, and returns the match. */
  async says(pattern: RegExp): Promise<RegExpExecArray> {
    const deadline = Date.now() + START_MS;
    const hasFailed = () => this.process.exitCode !== null || Date.now() > deadline;
    while (!pattern.test(this.output) && !hasFailed()) await sleep(20);
    return pattern.exec(this.output) ?? assert.fail(`the process did not print ${pattern}:\n${this.output}`);
  }

  /** Reads the node's URL from its output. */
  async listening(): Promise<void> {
    this.url = (await this.says(/listens on (https?:\/\/[\d.]+:\d+)\D/))[1] ?? "";
  }

  /** Waits until a node without TLS serves requests. */
  async ready(): Promise<void> {
    await this.listening();
    await until(async () => (await fetch(`${this.url}/readyz`).catch(() => null))?.ok, START_MS);
  }

  /** Returns false for a preloaded library if the binary is static. */
  hasLoaded(library: string): boolean {
    return readFileSync(`/proc/${this.process.pid}/maps`, "utf8").includes(library);
  }
}

/** Starts a development node on a free port, and returns once it listens. */
export async function launchNode(
  data: string,
  flags: string[],
  env: Record<string, string> = {},
): Promise<Node> {
  const node = new Node(["dev", "--http", "127.0.0.1:0", "--data", data, ...flags], "", BINARY, env);
  await node.listening();
  return node;
}

export interface Member {
  id: number;
  region: string;
  http: string;
  peer: string;
  flags?: string[];
}

/** Writes the file cluster.toml, and returns its path. */
export function writeClusterFile(directory: string, name: string, members: Member[]): string {
  const tables = [...new Set(members.map((member) => member.region))].map((region) => {
    const own = members.filter((member) => member.region === region);
    const lines = own.map(({ id, http, peer }) => `  { id = ${id}, http = "${http}", peer = "${peer}" },\n`);
    return `[regions.${region}]\nnodes = [\n${lines.join("")}]\n`;
  });
  const file = join(directory, "cluster.toml");
  writeFileSync(file, [`name = "${name}"\n`, ...tables].join("\n"));
  return file;
}

export interface ClusterOptions {
  env?: Record<string, string>;
  /** Uses TLS and API keys. */
  secure?: boolean;
}

/** Starts and initializes a cluster. `ca` and `key` are the CA file and the administrator key of a secure one. */
export async function launchCluster(
  directory: string,
  name: string,
  members: Member[],
  { env, secure }: ClusterOptions = {},
): Promise<{ nodes: Node[]; ca: string; key: string }> {
  const file = writeClusterFile(directory, name, members);
  const ca = join(directory, "ca.crt");
  for (const kind of secure ? ["ca", "node"] : []) {
    execFileSync(BINARY, ["cert", kind, "--cluster", file, "--dir", directory], { stdio: "pipe" });
  }

  const nodes = members.map(({ id, flags = [] }) => {
    const args = ["node", "--cluster", file, "--id", `${id}`, "--data", join(directory, `data-${id}`)];
    if (secure) args.push("--certs", directory, "--auth=on");
    return new Node([...args, ...flags], "", BINARY, env);
  });
  await Promise.all(nodes.map((node) => node.listening()));

  // An attempt can time out on a busy machine.
  for (let attempts = 1; ; attempts++) {
    const init = new Node(["cluster", "init", "--cluster", file, ...(secure ? ["--ca", ca] : [])]);
    const [code] = await once(init.process, "close");
    if (code === 0) return { nodes, ca, key: /rq_\w+/.exec(init.output)?.[0] ?? "" };
    assert.ok(attempts < 3, init.output);
  }
}
