/** Fast grants and background releases, against a real node. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { type ClientRequest, createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { promisify } from "node:util";
import type { Lease, RateQueue, Resource } from "../src/index.js";
import { PENDING_MAX } from "../src/releases.js";
import { bound } from "./clock.js";
import { connect, startCluster, startNode, until } from "./harness.js";

const { url } = await startNode();
const FAST: Resource = {
  grants: "fast",
  limits: {
    slots: { kind: "concurrency", quota: 100_000 },
    tokens: { kind: "rate", quota: 1e9, window_ms: 3_600_000 },
  },
};

/** Returns a fast lease. A node reserves a block only after the first acquire. */
async function fastLease(rq: RateQueue, name: string): Promise<Lease> {
  return until(async () => {
    const lease = await rq.acquire(name, { load: 100 });
    return lease.fast ? lease : lease.release().then(() => undefined);
  });
}

async function stateOf(id: string): Promise<string> {
  return ((await (await fetch(`${url}/v1/leases/${id}`)).json()) as { state: string }).state;
}

/** Returns a client behind a gateway. The gateway records batches, and holds them until `proceed`. */
async function stalled(t: TestContext, name: string) {
  let proceed = () => {};
  const open = new Promise<void>((resolve) => (proceed = resolve));
  const gate = { batches: [] as unknown[], denied: /^$/, proceed };
  const server = createServer(async (request, response) => {
    const { method = "", url: path = "" } = request;
    const body = await text(request);
    if (path === "/v1/release:batch") {
      gate.batches.push(JSON.parse(body).items);
      await open;
    }
    if (gate.denied.test(path)) return void response.writeHead(403).end('{"code": "forbidden"}');
    const reply = await fetch(url + path, {
      method,
      body: body || null,
      headers: request.headers as Record<string, string>,
    });
    response.writeHead(reply.status).end(await reply.text());
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const client = connect(t, `http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  t.after(() => server.close());
  await client.rq.resources.put(name, FAST);
  return { ...client, gate };
}

test("grants survive round trips", async (t) => {
  const { rq } = connect(t, url);
  await rq.resources.put("kept", FAST);
  assert.equal((await rq.resources.put("kept", await rq.resources.get("kept"))).grants, "fast");
  assert.equal((await rq.resources.patch("kept", { limits: { slots: { quota: 500 } } })).grants, "fast");
  await rq.resources.patch("kept", { grants: null });
  assert.equal(await rq.acquire("kept", (lease) => lease.fast), false);

  assert.equal((await rq.templates.put("quick", { ...FAST, match: "quick:*" })).grants, "fast");
  await (await fastLease(rq, "quick:ann")).release();
});

test("a scope ends without waiting, and close sends the rest in a batch", async (t) => {
  const { rq, gate, warnings } = await stalled(t, "batched");
  const leases = [
    await fastLease(rq, "batched"),
    await fastLease(rq, "batched"),
    await fastLease(rq, "batched"),
  ];
  await Promise.all(
    leases.map(async (each) => {
      await using lease = each;
      lease.report(7);
    }),
  );
  for (const { id } of leases) assert.equal(await stateOf(id), "held");

  gate.proceed();
  await rq.close();
  for (const { id } of leases) assert.equal(await stateOf(id), "released");
  const items = leases.map(({ id }) => ({ id, used: 7 }));
  assert.deepEqual(gate.batches, [items.slice(0, 1), items.slice(1)]);
  assert.deepEqual(warnings, []);
});

for (const hasSlots of [true, false]) {
  test(`a release ${hasSlots ? "that frees a slot does not wait" : "waits"} for the next batch`, async (t) => {
    const name = `interval-${hasSlots}`;
    const { rq, gate } = await stalled(t, name);
    if (!hasSlots) await rq.resources.patch(name, { limits: { slots: null } });
    const [first, second] = [await fastLease(rq, name), await fastLease(rq, name)];
    await first[Symbol.asyncDispose]();
    // Setting the client's clock back stretches the interval to 3 s.
    for (const clock of [performance, Date]) {
      const real = clock.now.bind(clock);
      t.mock.method(clock, "now", () => real() - 3000);
    }
    const began = performance.now();
    await second[Symbol.asyncDispose]();
    gate.proceed();
    await until(() => gate.batches.length === 2);
    const tookMs = performance.now() - began;
    assert.ok(hasSlots ? tookMs <= bound(2500) : tookMs > 2500, `${tookMs}`);
  });
}

test("a lease that outlasts the sweep gets its heartbeats", async (t) => {
  const lease = await (await stalled(t, "swept")).rq.acquire("swept", { ttlMs: 6000 });
  const deadline = () => performance.now() + lease.expiresInMs;
  const first = deadline();
  await until(() => deadline() > first + 1000);
  lease.check();
});

test("a callback returns before its release, but release() waits", async (t) => {
  const { rq, gate } = await stalled(t, "explicit");
  const explicit = await fastLease(rq, "explicit");
  const id = await until(() => rq.acquire("explicit", (lease) => (lease.fast ? lease.id : undefined)));
  await explicit.release({ outcome: "throttled", retryAfterMs: 30_000 });
  assert.deepEqual([await stateOf(id), await stateOf(explicit.id)], ["held", "released"]);
  assert.equal((await rq.resources.get("explicit")).paused?.cause, "throttled");
  gate.proceed();
});

test("callers wait once too many releases are pending", async (t) => {
  const { rq } = connect(t, url);
  await rq.resources.put("bounded", FAST);
  const leases = await Promise.all(Array.from({ length: PENDING_MAX + 1 }, () => fastLease(rq, "bounded")));
  let returned = 0;
  const ends = leases.map((lease) => lease[Symbol.asyncDispose]().then(() => returned++));
  // No response can arrive before the event loop's next turn.
  await Promise.all(ends.slice(0, PENDING_MAX));
  assert.equal(returned, PENDING_MAX);
  await Promise.all(ends);
  await until(async () => (await rq.resources.stats("bounded")).held === 0);
});

test("a failure is logged, and spares the other leases", async (t) => {
  const { rq, gate, warnings } = await stalled(t, "denied");
  const [denied, other] = [await fastLease(rq, "denied"), await fastLease(rq, "denied")];
  gate.denied = new RegExp(`batch|${denied.id}`);
  gate.proceed();
  await Promise.all([denied[Symbol.asyncDispose](), other[Symbol.asyncDispose]()]);
  await rq.close();
  assert.deepEqual([await stateOf(denied.id), await stateOf(other.id)], ["held", "released"]);
  assert.match(warnings.join("\n"), new RegExp(`cannot release the lease ${denied.id}`));
});

test("a process sends its releases before it exits", async (t) => {
  await connect(t, url).rq.resources.put("exit", FAST);
  const script = `
    import { RateQueue } from ${JSON.stringify(new URL("../src/index.js", import.meta.url).href)};
    const rq = new RateQueue({ url: ${JSON.stringify(url)} });
    while (!(await rq.acquire("exit", (lease) => lease.fast && process.stdout.write(lease.id))));`;
  const args = ["--input-type=module", "--eval", script];
  const { stdout } = await promisify(execFile)(process.execPath, args, { timeout: 30_000 });
  assert.equal(await stateOf(stdout), "released");
});

test("a global resource is acquired at one node of each region", async (t) => {
  const urls = (await startCluster({ eu: [1], us: [2] })).map((node) => node.url);
  const asked = new Set<string>();
  const record = (message: unknown) => {
    const { request } = message as { request: ClientRequest };
    if (/acquire|release/.test(request.path)) asked.add(`http://${request.getHeader("host")}`);
  };
  subscribe("http.client.request.start", record);
  t.after(() => unsubscribe("http.client.request.start", record));

  // One of the two nodes does not lead the global group.
  for (const order of [urls, [...urls].reverse()]) {
    const { rq } = connect(t, order);
    asked.clear();
    await rq.resources.put("shared", { ...FAST, placement: "global" });
    for (let round = 0; round < 3; round++) {
      await (await fastLease(rq, "shared"))[Symbol.asyncDispose]();
      await rq.resources.stats("shared");
    }
    await rq.close();
    assert.deepEqual([...asked], order.slice(0, 1));
  }
});
