/** The client acts on the fields of an error. A gateway removes the text of each error that a real node sends. */

import "./clock.js";
import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import type { Resource } from "../src/index.js";
import { connect, NOWHERE, ONE_SLOT, serve, startCluster, startNode } from "./harness.js";

type Body = Record<string, unknown>;

const TOKENS: Resource = { limits: { tpm: { kind: "rate", quota: 1000, window_ms: 3_600_000 } } };
const PRICES = { input: 1_000_000, output: 1_000_000, cache_read: 0 };
const node = await startNode();

/** Returns a client behind the gateway, and the bodies that it has sent, without retries. `edit` changes a request. */
async function setUp(t: TestContext, target = node.url, edit = (body: Body) => body) {
  const seen = new Map<unknown, { path: string; body: Body }>();
  const url = await serve(t, async (request, response) => {
    const { method = "", url: path = "" } = request;
    const key = request.headers["idempotency-key"]?.toString();
    const headers = { "content-type": "application/json", ...(key && { "idempotency-key": key }) };
    const content = await text(request);
    const body = content ? JSON.parse(content) : undefined;
    seen.set(key ?? seen.size, { path, body });
    const reply = await fetch(target + path, { method, headers, body: body && JSON.stringify(edit(body)) });
    const result = (await reply.json()) as Body;
    response
      .writeHead(reply.status)
      .end(JSON.stringify(reply.ok ? result : { ...result, detail: "No text." }));
  });
  const sent = (action: string) =>
    [...seen.values()].filter(({ path }) => path.endsWith(`/${action}`)).map(({ body }) => body);
  return { rq: connect(t, url).rq, sent };
}

test("errors have the fields of the response", async (t) => {
  const { rq } = await setUp(t);
  await rq.resources.put("near", TOKENS);
  await rq.resources.put("far", { ...ONE_SLOT, placement: "global" });
  const large = { name: "LoadTooLarge", limit: "tpm", cost: 1001, capacity: 1000, field: undefined };
  await assert.rejects(rq.acquire("near", { load: 1001 }), large);
  const invalid = { name: "ConfigurationError", field: "load", placements: undefined };
  await rq.resources.patch("near", { prices: PRICES });
  await assert.rejects(rq.acquire("near"), invalid);
  const mismatch = { name: "ConfigurationError", placements: { near: "local", far: "global" } };
  await assert.rejects(rq.acquire(["near", "far"], { idempotencyKey: "own" }), mismatch);
});

test("a pool over three placements is split after one mismatch", async (t) => {
  const [eu] = await startCluster({ eu: [1], us: [2] });
  assert.ok(eu);
  const { rq, sent } = await setUp(t, eu.url);
  const members = { eu1: "eu", us1: "us", all1: "global", eu2: "eu", us2: "us", all2: "global" };
  for (const [name, placement] of Object.entries(members)) {
    await rq.resources.put(name, { ...ONE_SLOT, placement });
    if (name !== "all2") await rq.resources.pause(name);
  }
  const pool = Object.keys(members);
  assert.equal(await rq.acquire(pool, { timeoutMs: 0 }, (lease) => lease.resource), "all2");
  assert.deepEqual(
    sent("acquire").map((body) => body.any_of),
    [pool, ["eu1", "eu2"], ["us1", "us2"], ["all1", "all2"]],
  );
});

for (const [part, invalid] of Object.entries({ billed: {}, observed: { removed: { remaining: 1 } } })) {
  test(`a release drops only the rejected part: ${part}`, async (t) => {
    const { rq, sent } = await setUp(t, node.url, (body) =>
      part in body ? { ...body, [part]: invalid } : body,
    );
    await rq.resources.put(part, { ...TOKENS, prices: PRICES });
    const lease = await rq.acquire(part, { load: { input: 100, output: 100 } });
    lease.report({ input: 30, output: 10 }, { billed: { input: 5, cache_read: 25, output: 10 } });
    await lease.release({ outcome: "failed", observed: { tpm: { remaining: 900 } } });
    const [first = {}, ...others] = sent("release");
    assert.deepEqual(Object.keys(first).sort(), ["billed", "observed", "outcome", "used"]);
    const { [part]: _, ...rest } = first;
    assert.deepEqual(others, [rest]);
    assert.equal((await rq.resources.stats(part)).held, 0);
  });
}

for (const [method, map] of Object.entries({ GET: {}, POST: { input: 0, output: 0 } })) {
  test(`only a load that is a number is replaced: ${method}`, async (t) => {
    // The node rejects every load, because the gateway turns it into a number.
    const { rq, sent } = await setUp(t, node.url, (body) => ("limits" in body ? body : { ...body, load: 1 }));
    await rq.resources.put("priced", { ...ONE_SLOT, prices: PRICES });
    const init = { method, body: method === "POST" ? "{}" : null };
    const response = await rq.fetch("priced")(`${NOWHERE}/v1/models/m:embedContent`, init);
    assert.equal(response.status, 400);
    assert.deepEqual(
      sent("acquire").map(({ load = 1 }) => load),
      [1, map],
    );
  });
}
