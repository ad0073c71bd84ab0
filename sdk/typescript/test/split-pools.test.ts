/** Pools with several placements: `sdk/conformance/pools.json` against a real node. */

import "./clock.js";
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { text } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { type Lease, type RateQueue, RateQueueError, type Resource } from "../src/index.js";
import { choose, isBetter, Queue } from "../src/placements.js";
import { conformance, connect, forwarded, ONE_SLOT, serve, startNode, until } from "./harness.js";

type QueueFields = { waiters?: number; wait_ms: number; code?: string };
type Step = Partial<
  Record<"try" | "wait" | "result" | "release" | "cut" | "create" | "placement" | Change, string> &
    Record<"key" | "allow" | "repeat" | "cancel" | "shed", boolean> &
    Record<"timeout_ms" | "times" | "sent_max" | "releases", number> & {
      sent: string[];
      queues: Record<string, number[]>;
    }
>;
type Change = (typeof CHANGES)[number];

const cases = conformance<{
  choices: { name: string; queues: QueueFields[]; chosen: number[] }[];
  moves: { name: string; position: number; own: QueueFields; other: QueueFields; moves: boolean }[];
  scenarios: { name: string; steps: Step[] }[];
}>("pools.json");
const CHANGES = ["pause", "resume", "delete"] as const;
const MEMBERS = { a1: "local", a2: "local", b1: "global", b2: "global", budget: "local", billed: "local" };
const DAILY: Resource = { limits: { day: { kind: "rate", quota: 100, period: "day" } } };

const node = await startNode("--auth");
const adminKey = await until(() => /(?<=RATEQUEUE_API_KEY=)rq_\w+(?=\W)/.exec(node.output())?.[0]);
const created = await fetch(`${node.url}/v1/keys`, {
  method: "POST",
  headers: { authorization: `Bearer ${adminKey}`, "content-type": "application/json" },
  body: JSON.stringify({ name: "worker", scopes: [{ action: "acquire", resources: ["*"] }] }),
});
const { key: workerKey } = (await created.json()) as { key: string };

function queueOf({ waiters = 0, wait_ms, code }: QueueFields): Queue {
  const queue = Object.assign(new Queue(), { waiters });
  queue.recordRejection(code, wait_ms, 0);
  return queue;
}

for (const { name, queues, chosen } of cases.choices) {
  test(`a call chooses ${name}`, () => {
    const found = Array.from({ length: 200 }, () => choose(queues.map(queueOf), 0));
    assert.deepEqual(new Set(found), new Set(chosen));
  });
}

for (const { name, own, other, position, moves } of cases.moves) {
  test(`a waiter moves ${name}`, () => {
    assert.equal(isBetter(queueOf(other), queueOf(own), position, own.wait_ms, 0), moves);
  });
}

class Scenario {
  readonly prefix = `${randomUUID().slice(0, 8)}-`;
  readonly paths: string[] = [];
  readonly #placements = new Map<string, string>();
  /** The acquires by key, which leaves out their retries, polls and cleanups. */
  readonly #sent = new Map<string, string>();
  readonly #leases: Lease[] = [];
  #controller = new AbortController();
  #cut: string[] = [];
  #sheds = false;
  admin!: RateQueue;
  rq!: RateQueue;

  async start(t: TestContext, isFaulty: boolean): Promise<this> {
    t.after(() => this.rq.close());
    this.admin = connect(t, node.url, { apiKey: adminKey }).rq;
    for (const [name, placement] of Object.entries(MEMBERS)) await this.#create(name, placement);
    const url = await serve(t, async (request, response) => {
      const { method = "", url: path = "" } = request;
      this.paths.push(path);
      const body = await text(request).catch(() => "");
      const [status, reply] = await this.#forward(method, path, forwarded(request), body).catch(() =>
        problem(503, "no-quorum"),
      );
      response.writeHead(status).end(reply);
    });
    this.rq = connect(t, url, { apiKey: workerKey, retryTimeoutMs: isFaulty ? 1000 : 20_000 }).rq;
    return this;
  }

  async #forward(
    method: string,
    path: string,
    given: Record<string, string>,
    body: string,
  ): Promise<[number, string]> {
    const key = given["idempotency-key"];
    let isLost = this.#cut.some((placement) => path.startsWith(`/v1/leases/${placement}.`));
    if (key && path.endsWith("/acquire")) {
      const { any_of = [path.split("/")[3]], wait_ms } = JSON.parse(body);
      const names: string[] = any_of.map((name: string) => name.slice(this.prefix.length));
      this.#sent.set(key, [wait_ms ? "wait" : "try", ...names].join(" "));
      if (this.#sheds) return problem(429, "too-many-requests");
      const [placement = "", ...others] = new Set(names.map((name) => this.#placements.get(name)));
      isLost = others.length === 0 && this.#cut.includes(placement);
    }
    const headers = { ...given, authorization: `Bearer ${workerKey}` };
    const reply = await fetch(node.url + path, { method, headers, body: body || null });
    const content = await reply.text();
    return isLost ? problem(503, "unknown-outcome") : [reply.status, content];
  }

  async #create(name: string, placement: string): Promise<void> {
    const budgets = name === "billed" ? { budgets: [`${this.prefix}budget`] } : {};
    const limits = name === "budget" ? DAILY : ONE_SLOT;
    await this.admin.resources.put(this.prefix + name, { ...limits, placement, ...budgets });
    this.#placements.set(name, placement);
  }

  async #acquire(step: Step, onWait = () => {}): Promise<string | undefined> {
    const pool = (step.try ?? step.wait ?? "").split(" ").map((name) => this.prefix + name);
    try {
      const lease = await this.rq.acquire(pool, {
        timeoutMs: step.try ? 0 : (step.timeout_ms ?? 60_000),
        onUnavailable: step.allow ? "allow" : "deny",
        signal: this.#controller.signal,
        onWait,
        ...(step.key && { idempotencyKey: randomUUID() }),
      });
      this.#leases.push(lease);
      return lease.degraded ? "degraded" : lease.resource.slice(this.prefix.length);
    } catch (error) {
      return error instanceof RateQueueError ? error.code : `${error}`;
    }
  }

  async #call(step: Step): Promise<void> {
    const before = this.#sent.size;
    for (let left = step.times ?? 1; left > 0; left--) {
      if (!step.result)
        await new Promise<void>((queued, fail) => void this.#acquire(step, queued).then(fail));
      else if (step.repeat) await until(async () => (await this.#acquire(step)) === step.result);
      else assert.equal(await this.#acquire(step), step.result);
    }
    const sent = [...this.#sent.values()].slice(before);
    assert.deepEqual(sent, step.sent ?? sent);
    assert.ok(sent.length <= (step.sent_max ?? Infinity), `${sent}`);
  }

  async play(step: Step): Promise<void> {
    const { resources } = this.admin;
    if (step.try || step.wait) await this.#call(step);
    if (step.create) await this.#create(step.create, step.placement ?? "");
    if (step.release) {
      const granted = this.#leases.length;
      await this.#leases.find(({ resource }) => resource === this.prefix + step.release)?.release();
      await until(() => this.#leases.length > granted);
    }
    if (step.releases)
      await until(() => this.paths.filter((path) => path.endsWith("/release")).length === step.releases);
    if (step.cut !== undefined) this.#cut = step.cut.split(" ");
    if (step.shed) this.#sheds = true;
    if (step.cancel) {
      this.#controller.abort();
      this.#controller = new AbortController();
    }
    for (const change of CHANGES) if (step[change]) await resources[change](this.prefix + step[change]);
    for (const [name, expected] of Object.entries(step.queues ?? {})) {
      await until(async () => {
        const { held, queue_depth } = await resources.stats(this.prefix + name);
        return `${held},${queue_depth}` === `${expected}`;
      });
    }
  }
}

function problem(status: number, code: string): [number, string] {
  return [status, JSON.stringify({ code })];
}

describe("a pool with two placements", { concurrency: true }, () => {
  for (const { name, steps } of cases.scenarios) {
    test(name, async (t) => {
      const isFaulty = steps.some((step) => step.cut || step.shed);
      const scenario = await new Scenario().start(t, isFaulty);
      for (const step of steps) await scenario.play(step);
    });
  }

  test("tryAcquire and a callback overflow", async (t) => {
    const { prefix, rq } = await new Scenario().start(t, false);
    const pool = [`${prefix}a1`, `${prefix}b1`];
    await rq.acquire(pool, async (near) => {
      await using far = await rq.tryAcquire(pool);
      assert.deepEqual([near.resource, far?.resource, await rq.tryAcquire(pool)], [...pool, null]);
    });
  });
});
