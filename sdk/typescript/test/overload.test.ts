/** Runs `sdk/conformance/overload.json` against scripted nodes, and ends a client with deferred cleanups. */

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type RateQueue, Unavailable } from "../src/index.js";
import { conformance, connect, serve, until } from "./harness.js";

type Mode = "hang" | number;
type Item = { key?: string; id?: string; items?: Item[] };

interface Case {
  name: string;
  phases: { nodes: Mode[]; calls: number; outcome: string }[];
  retry_timeout_ms?: number;
  linger_ms?: number;
  cleanups_max?: number;
}

const CALL_INTERVAL_MS = 10;

class Nodes {
  /** The behavior of each node. A node without one is healthy. */
  modes: Mode[] = [];
  /** The lease id of each acquire received, in order. */
  readonly acquired: string[] = [];
  readonly released = new Set<string>();

  get areAllReleased(): boolean {
    return this.acquired.every((id) => this.released.has(id));
  }

  listen(t: TestContext, node: number): Promise<string> {
    return serve(t, async (request, response) => {
      const body: Item = JSON.parse((await text(request).catch(() => "")) || "{}");
      const [mode, path] = [this.modes[node] ?? 0, request.url ?? ""];
      const single = { key: `${request.headers["idempotency-key"]}`, id: path.split("/")[3] ?? "" };
      const items = (body.items ?? [single]).map((item) => this.#receive(path, item, mode));
      if (mode === "hang") return;
      if (path.includes("/acquire")) await sleep(mode);
      response.end(JSON.stringify(body.items ? { items } : items[0]));
    });
  }

  #receive(path: string, { key, id = "" }: Item, mode: Mode): object {
    if (path.includes("/acquire")) {
      this.acquired.push(`g.${key}`);
      return { status: 200, id: `g.${key}`, resource: "r", state: "held", expires_in_ms: 600_000 };
    }
    if (mode !== "hang") this.released.add(id);
    return { status: 200, id, state: "released" };
  }
}

/** Makes a number of acquires, and returns their distinct outcomes. */
async function calls(rq: RateQueue, count: number): Promise<string[]> {
  const outcomes = Array.from({ length: count }, async (_, nth) => {
    await sleep(nth * CALL_INTERVAL_MS);
    const acquired = rq.acquire("r", { timeoutMs: 0 }, () => "held");
    return acquired.catch((error) => (error instanceof Unavailable ? "unavailable" : `${error}`));
  });
  return [...new Set(await Promise.all(outcomes))];
}

async function play(t: TestContext, { phases, ...rest }: Case): Promise<void> {
  const nodes = new Nodes();
  const urls = await Promise.all(phases[0]?.nodes.map((_, node) => nodes.listen(t, node)) ?? []);
  const { rq } = connect(t, urls, { retryTimeoutMs: rest.retry_timeout_ms ?? 3000 });
  for (const phase of phases) {
    nodes.modes = phase.nodes;
    assert.deepEqual(await calls(rq, phase.calls), [phase.outcome]);
  }
  const before = nodes.acquired.length;
  await sleep(rest.linger_ms ?? 0);
  assert.ok(new Set(nodes.acquired.slice(before)).size <= (rest.cleanups_max ?? Infinity));
  nodes.modes = [];
  await until(() => nodes.areAllReleased);
}

describe("an overloaded node", { concurrency: true }, () => {
  for (const each of conformance<Case[]>("overload.json")) test(each.name, (t) => play(t, each));

  test("closing logs the cleanups that no node has taken", async (t) => {
    const nodes = new Nodes();
    nodes.modes = ["hang"];
    const { rq, warnings } = connect(t, await nodes.listen(t, 0), { retryTimeoutMs: 1000 });
    assert.deepEqual(await calls(rq, 20), ["unavailable"]);
    await rq.close();
    assert.match(warnings.join(), /\d+ failed acquires, such as one of r, were not cleaned up/);
  });

  test("an acquire with unknown local limits tries the nodes in an outage of all", async (t) => {
    const nodes = new Nodes();
    nodes.modes = ["hang"];
    const { rq } = connect(t, await nodes.listen(t, 0), { onUnavailable: { local: 0.5 } });
    await assert.rejects(rq.acquire("other"), Unavailable);
    nodes.modes = [];
    assert.equal(await rq.acquire("r", (lease) => lease.degraded), false);
  });
});
