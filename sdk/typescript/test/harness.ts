/** Real nodes and the mock provider, on loopback. */

import assert from "node:assert/strict";
import { type ChildProcess, execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, type IncomingMessage, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { after, type TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { type ClientOptions, RateQueue, type Resource } from "../src/index.js";
import { BINARY, killAll, launchCluster, launchNode, Node, until } from "./launcher.js";

export { BINARY, kill, until } from "./launcher.js";

export const PACKAGE = fileURLToPath(new URL("../..", import.meta.url));
/** A privileged port on which nothing listens. */
export const NOWHERE = "http://127.0.0.1:1";
export const ONE_SLOT: Resource = { limits: { slots: { kind: "concurrency", quota: 1 } } };

for (const name of ["URL", "API_KEY", "CA", "BACKGROUND_RELEASE"]) delete process.env[`RATEQUEUE_${name}`];

export const scratch = mkdtempSync(join(tmpdir(), "ratequeue-ts-"));
after(async () => {
  await killAll();
  rmSync(scratch, { recursive: true, force: true });
});

export function conformance<T>(file: string): T {
  return JSON.parse(readFileSync(resolve(PACKAGE, "../conformance", file), "utf8"));
}

/** Returns a function that advances the client's clock, as a suspend does. */
export function skipper(t: TestContext): (ms: number) => void {
  let skippedMs = 0;
  const real = Date.now;
  t.mock.method(Date, "now", () => real() + skippedMs);
  return (ms) => (skippedMs += ms);
}

interface Started {
  child: ChildProcess;
  url: string;
  /** Returns the output so far, and fails if the process has exited. */
  output: () => string;
}

function started(node: Node): Started {
  const output = () => {
    assert.equal(node.process.exitCode, null, node.output);
    return node.output;
  };
  return { child: node.process, url: node.url, output };
}

export function start(command: string, args: string[]): Omit<Started, "url"> {
  return started(new Node(args, "", command));
}

const URL_PATTERN = /https?:\/\/127\.0\.0\.1:\d+(?=\D)/;

export async function startNode(...args: string[]): Promise<Started> {
  return started(await launchNode(mkdtempSync(join(scratch, "node-")), args));
}

/** Nodes by region, on a loopback address of their own, so that fixed ports are free. */
export async function startCluster(
  regions: Record<string, number[]> = { eu: [1, 2, 3] },
  flags: string[] = [],
): Promise<Started[]> {
  const host = `127.77.${(process.pid >> 8) & 255}.${process.pid & 255}`;
  const members = Object.entries(regions).flatMap(([region, ids]) =>
    ids.map((id) => ({ id, region, http: `${host}:1100${id}`, peer: `${host}:1200${id}`, flags })),
  );
  return (await launchCluster(scratch, "test", members)).nodes.map(started);
}

export function cli(...args: string[]): string {
  return execFileSync(BINARY, args, { encoding: "utf8", stdio: "pipe" });
}

/** Returns a client that is closed after the test, and its warnings. */
export function connect(t: TestContext, url: string | string[], options: ClientOptions = {}) {
  const warnings: string[] = [];
  const rq = new RateQueue({ url, logger: { warn: (text) => warnings.push(text) }, ...options });
  t.after(() => rq.close());
  return { rq, warnings };
}

/** Serves HTTP on loopback until the test ends, and returns the URL. */
export async function serve(t: TestContext, listener: RequestListener): Promise<string> {
  const server = createServer(listener);
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Returns the headers of a client's request that a gateway passes on to a node. */
export function forwarded({ headers }: IncomingMessage): Record<string, string> {
  const names = ["content-type", "idempotency-key", "ratequeue-deadline-ms", "ratequeue-cancel"];
  return Object.fromEntries(names.flatMap((name) => (headers[name] ? [[name, `${headers[name]}`]] : [])));
}

/** Serves a gateway to a node, which awaits `before` for each request. Returns its URL. */
export function gateway(t: TestContext, node: string, before: (path: string) => unknown): Promise<string> {
  return serve(t, async (request, response) => {
    const { method = "", url: path = "" } = request;
    const headers = forwarded(request);
    try {
      const body = (await text(request)) || null;
      await before(path);
      const reply = await fetch(node + path, { method, body, headers });
      response.writeHead(reply.status, Object.fromEntries(reply.headers)).end(await reply.text());
    } catch {
      response.destroy();
    }
  });
}

interface Counts {
  requests: number;
  rejected: number;
  active: number;
  bill: { user: string; cost: string; cache_read: number }[];
  last: { target: string; headers: Record<string, string>; body: string; sha256: string };
}

export async function startProvider() {
  const { output } = start("python3", [resolve(PACKAGE, "../conformance/mock_provider.py")]);
  const url = await until(() => URL_PATTERN.exec(output())?.[0]);
  return async (name: string, settings: object = {}) => {
    const control = `${url}/_accounts/${name}`;
    const body = JSON.stringify({ latency_s: 0, token_s: 0, output: 20, ...settings });
    assert.equal((await fetch(control, { method: "PUT", body })).status, 200);
    return { url: `${url}/${name}`, counts: async () => (await (await fetch(control)).json()) as Counts };
  };
}

/** Token limits that refill too slowly to blur the assertions. */
export const TOKENS: Resource = {
  limits: {
    rpm: { kind: "rate", quota: 400, window_ms: 60_000, cost: "one" },
    input: { kind: "rate", quota: 50_000, window_ms: 3_600_000, cost: "input" },
    output: { kind: "rate", quota: 20_000, window_ms: 3_600_000, cost: "output" },
  },
};

/** Returns the used units of each limit once no lease is held. */
export async function usedWhenIdle(rq: RateQueue, resource: string): Promise<Record<string, number>> {
  const stats = await until(async () => {
    const current = await rq.resources.stats(resource);
    return current.held === 0 && current;
  });
  assert.ok(stats);
  return Object.fromEntries(Object.entries(stats.limits).map(([name, limit]) => [name, limit.used]));
}

export function setEnvironment(t: TestContext, variables: Record<string, string>): void {
  const before = process.env;
  process.env = variables;
  t.after(() => {
    process.env = before;
  });
}
