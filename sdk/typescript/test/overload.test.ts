/** Runs `sdk/conformance/overload.json` against scripted nodes, and ends a client with deferred cleanups. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { text } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Cluster } from "../src/cluster.js";
import { DeferredCleanups } from "../src/deferred.js";
import { type RateQueue, Unavailable } from "../src/index.js";
import { Nodes as Routing } from "../src/nodes.js";
import { Settings } from "../src/settings.js";
import { conformance, connect, serve, until } from "./harness.js";

type Mode = "hang" | "deny" | number;
type Item = { key?: string; id?: string; resource?: string; items?: Item[] };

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
  /** A request hangs if it has an acquire of a resource with this prefix. */
  stalled = "none";

  get areAllReleased(): boolean {
    return this.acquired.every((id) => this.released.has(id));
  }

  listen(t: TestContext, node: number): Promise<string> {
    return serve(t, async (request, response) => {
      const body: Item = JSON.parse((await text(request).catch(() => "")) || "{}");
      const path = request.url ?? "";
      const names = [...path.split("/"), ...(body.items ?? []).map(({ resource }) => resource)];
      const mode = names.some((name) => name?.startsWith(this.stalled)) ? "hang" : (this.modes[node] ?? 0);
      const single = { key: `${request.headers["idempotency-key"]}`, id: path.split("/")[3] ?? "" };
      const items = (body.items ?? [single]).map((item) => this.#receive(path, item, mode));
      if (mode === "hang") return;
      if (mode === "deny") return void response.writeHead(403).end('{"code":"forbidden","message":"no"}');
      if (path.includes("/acquire")) await sleep(mode);
      response.end(JSON.stringify(body.items ? { items } : items[0]));
    });
  }

  #receive(path: string, { key, id = "" }: Item, mode: Mode): object {
    if (path.includes("/acquire")) {
      this.acquired.push(`g.${key}`);
      return { status: 200, id: `g.${key}`, resource: "r", state: "held", expires_in_ms: 600_000 };
    }
    if (mode !== "hang" && path.includes("/release")) this.released.add(id);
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

/** Cancels overdue acquires, which makes the node overloaded and defers their cleanups. */
async function abort(rq: RateQueue, nodes: Nodes, resources: string[], next: Mode): Promise<void> {
  nodes.modes = ["hang"];
  const controller = new AbortController();
  const acquires = resources.map((name) => rq.acquire(name, { signal: controller.signal }));
  await until(() => new Set(nodes.acquired).size === resources.length);
  await sleep(600);
  nodes.modes = [next];
  controller.abort();
  await Promise.allSettled(acquires);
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

  test("a grant just before a hang keeps no acquire from failing open", async (t) => {
    for (let tries = 1; ; tries++) {
      const nodes = new Nodes();
      nodes.modes = ["hang"];
      const { rq } = connect(t, await nodes.listen(t, 0), { onUnavailable: "allow" });
      const acquire = () => rq.acquire("r", { timeoutMs: 0 }, (lease) => lease.degraded).catch(String);
      const began = performance.now();
      const hanging = Array.from({ length: 20 }, acquire);
      while (nodes.acquired.length < hanging.length) await sleep(1);
      nodes.modes = [];
      assert.equal(await acquire(), false);
      nodes.modes = ["hang"];
      // A later grant would rightly count as a sign of an overload.
      const isEarly = performance.now() - began < 150;
      const outcomes = new Set(await Promise.all(hanging));
      nodes.modes = [];
      if (isEarly) return assert.deepEqual([...outcomes], [true]);
      assert.ok(tries < 10, "the machine is too busy");
    }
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

describe("deferred cleanups", { concurrency: true }, () => {
  test("a stalled resource blocks no cleanup of another", async (t) => {
    const nodes = new Nodes();
    const { rq } = connect(t, await nodes.listen(t, 0));
    nodes.stalled = "far";
    await abort(rq, nodes, Array(12).fill(["far", "r"]).flat(), 0);
    await until(() => nodes.released.size === 12);
  });

  test("a resource keeps its turn while all other turns are stalled", async (t) => {
    const nodes = new Nodes();
    const { rq } = connect(t, await nodes.listen(t, 0));
    nodes.stalled = "far";
    const far = Array.from({ length: 16 }, (_, nth) => `far${nth}`);
    await abort(rq, nodes, [...Array(100).fill("r"), ...far], 0);
    await until(() => nodes.released.size === 100);
  });

  test("a cleanup does not wait for the backlogs of other resources", async () => {
    const deferred = new DeferredCleanups(new Cluster(new Settings({ url: "http://127.0.0.1:1" })));
    const sent: string[] = [];
    for (const subject of [...Array.from({ length: 320 }, (_, nth) => `busy${nth % 8}`), "r"]) {
      const send = () => sleep(5, "done" as const).finally(() => sent.push(subject));
      deferred.add({ name: subject, subject, send });
    }
    await until(() => sent.length === 321);
    assert.ok(sent.indexOf("r") < 160, `${sent.indexOf("r")}`);
  });

  test("closing sends all of them without waiting for a response", async (t) => {
    const nodes = new Nodes();
    nodes.modes = ["hang"];
    const { rq } = connect(t, await nodes.listen(t, 0), { retryTimeoutMs: 1000 });
    await Promise.allSettled(Array.from({ length: 200 }, () => rq.acquire("r", { timeoutMs: 0 })));
    const before = nodes.acquired.length;
    await rq.close();
    // One paced batch may have been in flight already.
    await until(() => new Set(nodes.acquired.slice(before)).size >= 200 - 32);
  });

  test("a script tries all of them before it exits, although none gets a response", async (t) => {
    const nodes = new Nodes();
    nodes.modes = ["hang"];
    const script = `
      import { RateQueue } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
      const rq = new RateQueue({ retryTimeoutMs: 600_000 });
      const signal = AbortSignal.timeout(3000);
      await Promise.allSettled(Array.from({ length: 100 }, () => rq.acquire("r", { signal })));`;
    const env = { RATEQUEUE_URL: await nodes.listen(t, 0) };
    const command = ["--input-type=module", "--eval", script];
    const { stderr } = await promisify(execFile)(process.execPath, command, { env, timeout: 60_000 });
    assert.match(stderr, /100 failed acquires/);
    const untried = nodes.acquired.filter(
      (id) => nodes.acquired.indexOf(id) === nodes.acquired.lastIndexOf(id),
    );
    assert.equal(untried.length, 0);
  });

  test("those that are denied are logged", async (t) => {
    const nodes = new Nodes();
    const { rq, warnings } = connect(t, await nodes.listen(t, 0));
    await abort(rq, nodes, Array(20).fill("r"), "deny");
    await until(() => /were not cleaned up.*denied/.test(warnings.join()));
  });
});

test("a health check does not make attempts patient", () => {
  const routing = new Routing(["a", "b"]);
  for (let count = 0; count < 10; count++) routing.overload.recordLate("a");
  routing.reachable("a");
  assert.equal(routing.deservesPatience("a"), false);
});

test("a release outlasts the retry timeout", async (t) => {
  const nodes = new Nodes();
  const { rq } = connect(t, await nodes.listen(t, 0), { retryTimeoutMs: 2000 });
  const lease = await rq.acquire("r");
  nodes.modes = ["hang"];
  await lease.release();
  nodes.modes = [];
  await until(() => nodes.areAllReleased);
});
