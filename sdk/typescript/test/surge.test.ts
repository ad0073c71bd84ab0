/** Many acquires of one client at a node that sheds, is slow or hangs, and their cleanups. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { text } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { type ClientOptions, type RateQueue, Unavailable } from "../src/index.js";
import { now } from "../src/time.js";
import { RetryWindow } from "../src/window.js";
import { bound } from "./clock.js";
import { connect, serve, skipper, until } from "./harness.js";

type Item = { key: string; resource: string; hold_ms?: number };
type Kind = "acquire" | "cleanup" | "extend" | "release" | "read" | "probe";
/** `stall` is a group that cannot commit: 503 by the deadline, and silence without one. */
type Mode = "ok" | "queue" | "hang" | "shed" | "stall" | "deny";

interface Seen {
  kind: Kind;
  items: Item[];
  isBatch: boolean;
  deadlineMs: number;
  port: number | undefined;
}

const ERRORS = {
  shed: { status: 429, code: "too-many-requests", retry_after_ms: 1000 },
  stall: { status: 503, code: "no-quorum" },
  deny: { status: 403, code: "forbidden" },
};

class Node {
  mode: (seen: Seen) => Mode = () => "ok";
  readonly seen: Seen[] = [];
  /** The keys whose cleanups have succeeded. */
  readonly cleaned = new Set<string>();
  ttlMs = 600_000;
  url = "";

  of(kind: Kind): Seen[] {
    return this.seen.filter((each) => each.kind === kind);
  }

  keys(kind: Kind): Set<string> {
    return new Set(this.of(kind).flatMap(({ items }) => items.map(({ key }) => key)));
  }

  async listen(t: TestContext): Promise<this> {
    this.url = await serve(t, async (request, response) => {
      const { url = "", headers } = request;
      const body = JSON.parse((await text(request).catch(() => "")) || "{}");
      const action = /acquire|extend|release/.exec(url)?.[0] ?? (url.startsWith("/v1/") ? "read" : "probe");
      const seen: Seen = {
        kind: headers["ratequeue-cancel"] ? "cleanup" : (action as Kind),
        items: body.items ?? [{ ...body, key: headers["idempotency-key"], resource: url.split("/")[3] }],
        isBatch: "items" in body,
        deadlineMs: Number(headers["ratequeue-deadline-ms"]),
        port: request.socket.remotePort,
      };
      this.seen.push(seen);
      const mode = this.mode(seen);
      if (mode === "hang" || (mode === "stall" && !seen.deadlineMs)) return;
      if (mode !== "ok" && mode !== "queue") {
        await sleep((seen.deadlineMs || 0) * 0.6);
        return void response.writeHead(ERRORS[mode].status).end(JSON.stringify(ERRORS[mode]));
      }
      await sleep(seen.items[0]?.hold_ms ?? 0, undefined, { ref: false });
      const items = seen.items.map((item) => this.#decide(seen.kind, item, mode));
      if (seen.isBatch) response.end(JSON.stringify({ items }));
      else response.writeHead(items[0]?.status ?? 200).end(JSON.stringify(items[0]));
    });
    return this;
  }

  #decide(kind: Kind, { key, resource }: Item, mode: Mode) {
    if (kind === "cleanup") this.cleaned.add(key);
    if (kind === "cleanup") return { status: 410, code: "lease-ended" };
    const state = kind === "release" ? "released" : mode === "queue" ? "waiting" : "held";
    return {
      status: mode === "queue" ? 202 : 200,
      id: `g.${key}`,
      resource,
      state,
      expires_in_ms: this.ttlMs,
    };
  }
}

async function setUp(t: TestContext, mode: Node["mode"], options: ClientOptions = {}) {
  const node = Object.assign(await new Node().listen(t), { mode });
  return { node, ...connect(t, node.url, options) };
}

const acquires = (mode: Mode) => (seen: Seen) => (seen.kind === "acquire" ? mode : "ok");

/** Makes concurrent acquires, and returns their distinct outcomes. */
async function calls(rq: RateQueue, names: string[], timeoutMs: number): Promise<string[]> {
  const outcomes = names.map((name) =>
    rq
      .acquire(name, { timeoutMs }, (lease) => (lease.degraded ? "degraded" : "held"))
      .catch(({ name }) => name),
  );
  return [...new Set(await Promise.all(outcomes))];
}

/** Cancels acquires that the node has received, which leaves a cleanup for each. */
async function abort(rq: RateQueue, node: Node, names: string[], next: Node["mode"]): Promise<void> {
  node.mode = acquires("hang");
  for (let from = 0; from < names.length; from += 16) {
    const controller = new AbortController();
    const some = names.slice(from, from + 16);
    const started = some.map((name) => rq.acquire(name, { signal: controller.signal }));
    await until(() => node.keys("acquire").size === from + some.length);
    node.mode = (seen) => (seen.kind === "acquire" ? "hang" : next(seen));
    controller.abort();
    await Promise.allSettled(started);
  }
}

const same = (count: number, name = "r") => Array<string>(count).fill(name);
const distinct = (count: number) => Array.from({ length: count }, (_, nth) => `r${nth}`);

for (const [name, names] of Object.entries({ "one resource": same(4000), "many resources": distinct(400) })) {
  test(`a timeout holds for the calls that queue inside the client: ${name}`, async (t) => {
    const { node, rq } = await setUp(t, acquires("shed"), { onUnavailable: "allow" });
    const began = performance.now();
    assert.deepEqual(await calls(rq, names, 1000), ["WaitTimeout"]);
    assert.ok(performance.now() - began < bound(3000), `${performance.now() - began}`);
    assert.ok(await rq.flush());
    const sent = node.keys("acquire");
    assert.ok(sent.size < names.length, "some calls were never sent");
    assert.ok(
      [...node.cleaned].every((key) => sent.has(key)),
      "those need no cleanup",
    );
    assert.ok(node.of("acquire").every(({ deadlineMs }) => deadlineMs >= 500 && deadlineMs <= 2000));
  });
}

test("without a too-many-requests, a call that queues inside the client outlasts its timeout", async (t) => {
  const url = await serve(t, async ({ url = "" }, response) => {
    await sleep(url.endsWith("/acquire") ? 300 : 0);
    response.end(
      JSON.stringify({ id: "g.1", resource: url.split("/")[3], state: "held", expires_in_ms: 60_000 }),
    );
  });
  assert.deepEqual(await calls(connect(t, url).rq, distinct(200), 0), ["held"]);
});

test("a lease survives a surge of the same client, and its release does not wait", async (t) => {
  const { node, rq } = await setUp(t, () => "ok");
  node.ttlMs = 1500;
  const lease = await rq.acquire("held");
  node.mode = acquires("hang");
  const surge = calls(rq, distinct(300), 60_000);
  await sleep(2500);
  lease.check();
  await Promise.all([lease.release(), rq.resources.stats("held")]);
  assert.deepEqual([node.of("release").length, node.of("acquire").length <= 65], [1, true]);
  node.mode = () => "ok";
  await rq.close();
  await surge;
});

test("parked waiters state a deadline only after a timeout, which shows that their group is lost", async (t) => {
  const { node, rq } = await setUp(t, acquires("queue"), { onUnavailable: "allow" });
  const outcomes = calls(rq, same(200), 60_000);
  const isPoll = (seen: Seen) => seen.isBatch && !seen.deadlineMs;
  await until(() => node.of("acquire").some(isPoll));
  node.mode = acquires("stall");
  assert.deepEqual(await outcomes, ["degraded"]);
});

describe("an overloaded or hung node", { concurrency: true }, () => {
  test("the first read of a resource counts against a request's timeout", async (t) => {
    const { rq } = await setUp(t, ({ kind }) => (kind === "read" ? "hang" : "shed"));
    const body = JSON.stringify({
      model: "m",
      messages: [{ role: "user", content: "Hi" }],
      max_tokens: 9000,
    });
    const fetch = rq.fetch("r", { timeoutMs: 200, fetch: () => assert.fail("sent without a lease") });
    const began = performance.now();
    const responding = fetch("http://127.0.0.1:2/v1/chat/completions", { method: "POST", body });
    assert.equal(await rq.tryAcquire("other"), null);
    assert.equal((await responding).status, 429);
    assert.ok(performance.now() - began < bound(2200), `${performance.now() - began}`);
  });

  test("responses to other requests make timeouts a rejection with deny", async (t) => {
    const { rq } = await setUp(t, acquires("hang"));
    await assert.rejects(rq.tryAcquire("r"), Unavailable);
    const [lease] = await Promise.all([rq.tryAcquire("r"), sleep(300).then(() => rq.resources.stats("r"))]);
    assert.equal(lease, null);
  });

  test("the mode opens one window after the last response of a node that then hangs", async (t) => {
    const { node, rq } = await setUp(t, () => "hang", { onUnavailable: "allow" });
    const outcomes = calls(rq, ["r"], 60_000);
    await sleep(500);
    node.mode = () => "ok";
    assert.deepEqual(await calls(rq, ["other"], 0), ["held"]);
    node.mode = () => "hang";
    const began = performance.now();
    assert.deepEqual(await outcomes, ["degraded"]);
    const tookMs = performance.now() - began;
    assert.ok(tookMs > 2700 && tookMs < bound(3800), `${tookMs}`);
  });

  for (const isResponding of [true, false]) {
    test(`a timeout closes idle connections only to a silent node: responding ${isResponding}`, async (t) => {
      const { node, rq } = await setUp(t, acquires("hang"));
      await rq.resources.stats("r");
      await sleep(isResponding ? 0 : 1100);
      await assert.rejects(rq.tryAcquire("r", { retryTimeoutMs: 100 }), Unavailable);
      await rq.resources.stats("r");
      assert.equal(new Set(node.of("read").map(({ port }) => port)).size, isResponding ? 1 : 2);
    });
  }

  test("an acquire with unknown local limits tries the nodes in an outage of all", async (t) => {
    const { node, rq } = await setUp(t, () => "hang", { onUnavailable: { local: 0.5 } });
    await assert.rejects(rq.acquire("other"), Unavailable);
    node.mode = () => "ok";
    assert.equal(await rq.acquire("r", (lease) => lease.degraded), false);
  });

  test("a release outlasts the retry timeout", async (t) => {
    const { node, rq } = await setUp(t, () => "ok", { retryTimeoutMs: 2000 });
    const lease = await rq.acquire("r");
    node.mode = () => "hang";
    await lease.release();
    const before = node.of("release").length;
    node.mode = () => "ok";
    await until(() => node.of("release").length > before);
  });
});

test("a suspended process opens no outage mode at a slow node", async (t) => {
  const { node, rq } = await setUp(t, acquires("hang"), { onUnavailable: "allow", retryTimeoutMs: 1000 });
  const skip = skipper(t);
  const outcomes = calls(rq, ["r"], Infinity);
  for (const count of [1, 2, 3]) {
    await until(() => node.of("acquire").length >= count);
    skip(60_000);
  }
  node.mode = () => "ok";
  assert.deepEqual(await outcomes, ["held"]);
});

test("an acquire whose attempts keep timing out at a node that responds gives up after 30 s", (t) => {
  const skip = skipper(t);
  const window = new RetryWindow(now(), 3000, Infinity, Infinity);
  let attempts = 0;
  for (; window.leftMs > 0; attempts++) {
    skip(1500);
    window.recordFailure(Infinity, false, now);
  }
  assert.deepEqual([attempts, window.isOutage], [20, false]);
});

describe("cleanups", { concurrency: true }, () => {
  test("a resource has one batch in flight, which blocks no other resource", async (t) => {
    const { node, rq } = await setUp(t, () => "ok");
    const isFar = ({ items }: Seen) => items[0]?.resource === "far";
    await abort(rq, node, [...same(48, "far"), ...same(16)], (seen) => (isFar(seen) ? "hang" : "ok"));
    await until(() => node.cleaned.size === 16);
    assert.deepEqual(
      node.of("cleanup").map(({ items }) => items.length),
      [16, 16],
    );
    node.mode = () => "ok";
    await until(() => node.cleaned.size === 64);
    assert.ok(node.of("cleanup").every(({ deadlineMs }) => Number.isNaN(deadlineMs)));
  });

  for (const idempotencyKey of [undefined, "job-1"]) {
    test(`only that of a generated key outlasts the retry timeout: ${idempotencyKey}`, async (t) => {
      const { node, rq, warnings } = await setUp(t, () => "hang", { retryTimeoutMs: 500 });
      await assert.rejects(rq.acquire("r", { idempotencyKey }), Unavailable);
      await sleep(3500);
      node.mode = () => "ok";
      assert.ok(await rq.flush({ timeoutMs: 30_000 }));
      assert.deepEqual([node.cleaned.size, warnings.length], idempotencyKey ? [0, 1] : [1, 0]);
    });
  }

  test("closing sends those that wait for a retry", async (t) => {
    const { node, rq, warnings } = await setUp(t, () => "ok");
    await abort(rq, node, same(32), () => "hang");
    await sleep(4000);
    node.mode = () => "ok";
    await rq.close();
    assert.deepEqual([node.cleaned.size, warnings], [32, []]);
  });

  test("closing logs those that no node has taken", async (t) => {
    const { node, rq, warnings } = await setUp(t, () => "ok");
    await abort(rq, node, same(20), () => "hang");
    await rq.close();
    assert.equal(warnings.length, 1);
    assert.match(warnings.join(), /20 failed acquires, such as one of r, were not cleaned up/);
  });

  test("those that are denied are logged", async (t) => {
    const { node, rq, warnings } = await setUp(t, () => "ok");
    await abort(rq, node, same(20), () => "deny");
    await until(() => /were not cleaned up.*denied/.test(warnings.join()));
  });

  test("a script tries all of them and exits, although none gets a response", async (t) => {
    const { node } = await setUp(t, () => "hang");
    const script = `
      import { RateQueue } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
      const rq = new RateQueue({ retryTimeoutMs: 600_000 });
      const signal = AbortSignal.timeout(5000);
      await Promise.allSettled(Array.from({ length: 100 }, (_, n) => rq.acquire("r" + (n % 50), { signal })));`;
    const command = ["--input-type=module", "--eval", script];
    const options = { env: { RATEQUEUE_URL: node.url }, timeout: 60_000 };
    const { stderr } = await promisify(execFile)(process.execPath, command, options);
    const sent = node.keys("acquire");
    assert.match(stderr, new RegExp(` ${sent.size} failed acquires`));
    assert.deepEqual(node.keys("cleanup"), sent);
  });
});
