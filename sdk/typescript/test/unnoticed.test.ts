/** Situations in which the client must not get in its application's way. */

import "./clock.js";
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import nodeFetch from "node-fetch";
import type { Fetch } from "../src/index.js";
import { BODY } from "../src/pass-through.js";
import { connect, ONE_SLOT, serve, startNode, until, usedWhenIdle } from "./harness.js";

setFlagsFromString("--expose-gc");
const collect: () => void = runInNewContext("gc");
const { url } = await startNode();

async function setUp(t: TestContext, name: string, body = "") {
  const { rq, warnings } = connect(t, url);
  await rq.resources.put(name, { ...ONE_SLOT, usage_days: 1 });
  const held = async () => (await rq.resources.stats(name)).held;
  const lanes = async () => {
    await usedWhenIdle(rq, name);
    const leases: Record<string, number> = {};
    for await (const row of rq.dailyUsage({ prefix: name }))
      leases[row.lane] = (leases[row.lane] ?? 0) + row.leases;
    return leases;
  };
  return { rq, warnings, held, lanes, target: await serve(t, (_, response) => response.end(body)) };
}

test("a generator keeps its tenant, and its consumer keeps another", async (t) => {
  const { rq, target, lanes } = await setUp(t, "generator");
  const send = () => rq.fetch("generator")(target);
  const responses = rq.options({ lane: "acme" }, async function* () {
    yield await send();
    yield await send();
  });
  await rq.options({ lane: "hooli" }, async () => {
    for await (const _ of responses) await send();
  });
  assert.deepEqual(await lanes(), { acme: 2, hooli: 2 });
});

test("a wrapper that rebuilds a request later does not make it take a second lease", async (t) => {
  const { rq, target, lanes } = await setUp(t, "rebuilt");
  using _ = rq.install({ [target]: "rebuilt" }, { lane: "installed", timeoutMs: 2000 });
  let later: Promise<unknown> | undefined;
  const wrapper: Fetch = async (input, init) => {
    await sleep(1);
    const response = await fetch(new Request(input, init));
    later = sleep(1).then(() => fetch(target));
    return response;
  };
  assert.equal((await rq.fetch("rebuilt", { fetch: wrapper })(target)).status, 200);
  await later;
  assert.deepEqual(await lanes(), { default: 1, installed: 1 });
});

for (const [name, inner] of Object.entries({ fetch, "node-fetch": nodeFetch as unknown as Fetch })) {
  test(`${name}: a slow download keeps its slot, and an abandoned one frees it`, async (t) => {
    const size = 4 << 20;
    const { rq, target, held, warnings } = await setUp(t, name, "x".repeat(size));
    const defaults = { ...BODY };
    t.after(() => Object.assign(BODY, defaults));
    BODY.idleMs = 100;
    const send = rq.fetch(name, { fetch: inner });
    const open = async () => (await send(target)).body as AsyncIterable<Uint8Array>;

    let bytes = 0;
    for await (const chunk of await open()) {
      if (bytes === 0) {
        collect();
        await sleep(400);
        assert.equal(await held(), 1);
      }
      bytes += chunk.length;
    }
    assert.equal(bytes, size);

    await open().then((body) => body[Symbol.asyncIterator]().next());
    await until(async () => {
      collect();
      return (await held()) === 0;
    });
    assert.equal(warnings.length, 0);

    const unread = await send(target);
    await until(async () => (await held()) === 0);
    assert.equal((await unread.text()).length, size);
  });
}

test("one cancellation of several requests leaves their deployment first", async (t) => {
  const { rq, target, warnings } = await setUp(t, "second", "second");
  await rq.resources.put("first", { limits: { slots: { kind: "concurrency", quota: 8 } } });
  let requests = 0;
  const first = await serve(t, (_, response) => ++requests > 3 && response.end("first"));
  const pool = rq.fetch({ first: { baseURL: first }, second: { baseURL: target } });
  const send = (signal: AbortSignal | null) =>
    pool(`${first}/v1/chat/completions`, { method: "POST", body: "{}", signal });
  const abort = new AbortController();
  const cancelled = [1, 2, 3].map(() => assert.rejects(send(abort.signal)));
  await until(() => requests === 3);
  abort.abort();
  await Promise.all(cancelled);
  assert.deepEqual(warnings, []);
  assert.equal(await (await send(null)).text(), "first");
});
