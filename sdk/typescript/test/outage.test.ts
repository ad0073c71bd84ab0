/** A provider's outage, and the fields with which a request and its release tell the server about one. */

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { type FetchOptions, presets } from "../src/index.js";
import { bound } from "./clock.js";
import { connect, forwarded, ONE_SLOT, serve, startNode } from "./harness.js";
import { CHAT, COMPLETION, outcome, post } from "./shop.js";

const node = await startNode();
const API = "http://127.0.0.1:2";
const responding = (status: number, headers = {}): FetchOptions => ({
  fetch: async () => Response.json(COMPLETION, { status, headers }),
});

/** Returns a client, and a function that takes the values of one field from its requests so far. */
async function recorded(t: TestContext, ...names: string[]) {
  const requests: { path: string; body: Record<string, unknown> }[] = [];
  const front = await serve(t, async (request, response) => {
    const { method = "", url: path = "" } = request;
    const body = await text(request);
    if (body) requests.push({ path, body: JSON.parse(body) });
    const reply = await fetch(node.url + path, { method, body: body || null, headers: forwarded(request) });
    response.writeHead(reply.status).end(await reply.text());
  });
  const { rq, warnings } = connect(t, front);
  for (const name of names) await rq.resources.put(name, { ...ONE_SLOT, feedback: { max_pause_ms: 0 } });
  const take = (action: string, field: (body: Record<string, unknown>) => unknown) =>
    requests.splice(0).flatMap(({ path, body }) => (path.endsWith(action) ? [field(body)] : []));
  return { rq, warnings, take };
}

test("only a wrapped request without a timeout tries during an outage", async (t) => {
  const { rq, take } = await recorded(t, "a", "b");
  const ok = { ...responding(200), load: 1 };
  const flags = () => take("/acquire", (body) => body.try_in_outage);
  for (const target of ["a", { a: { baseURL: API }, b: { baseURL: `${API}/b` } }]) {
    const send = (options = {}) => outcome(rq.fetch(target, { ...ok, ...options })(API + CHAT, post()));
    await send();
    for (const timeoutMs of [0, Infinity]) await send({ timeoutMs });
    await rq.options({ timeoutMs: "10m" }, send);
    assert.deepEqual(flags(), [true, undefined, undefined, undefined]);
  }
  await rq.acquire("a", () => {});
  assert.deepEqual(flags(), [undefined]);
});

test("a release states its outcome, and the provider's overload", async (t) => {
  const { rq, take, warnings } = await recorded(t, "plain");
  const replies = [200, 500, 503, 529].map((status) => responding(status));
  for (const options of [...replies, responding(503, { "ratequeue-error": "unavailable" })])
    await outcome(rq.fetch("plain", options)(API));
  await rq.acquire("plain", () => {});
  const expected = ["ok ", "failed ", "failed true", "failed true", "failed ", " "];
  assert.deepEqual(
    [take("/release", (body) => [body.outcome, body.overloaded].join(" ")), warnings],
    [expected, []],
  );
});

test("in an outage, a request gets the provider's response, unless it has a timeout", async (t) => {
  const { rq } = connect(t, node.url);
  await rq.resources.put("down", presets.anthropic());
  const send = (options: FetchOptions) => outcome(rq.fetch("down", options)(`${API}/v1/messages`, post()));
  const overloaded = responding(529, { "retry-after": "30" });
  const began = performance.now();
  for (let n = 0; n < 12; n++) assert.equal(await send(overloaded), "529");
  assert.ok(performance.now() - began < bound(20_000));
  assert.match(await send({ ...overloaded, timeoutMs: 100 }), /^429 .*wait-timeout/);
  assert.equal(await send(responding(200)), "200");
  assert.equal(await send({ ...responding(200), timeoutMs: 5000 }), "200");
});
