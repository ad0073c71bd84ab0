/** The measured and the estimated part of each request's bill, and work that needs a price. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { test } from "node:test";
import OpenAI from "openai-current";
import { startNode, startProvider, until } from "./harness.js";
import { apiKey, chat, SDKS, text } from "./sdks.js";
import { CHAT, COMPLETION, json, ONE_CALL, openShop, outcome, PRICES, post, stream } from "./shop.js";

const [node, account] = await Promise.all([startNode(), startProvider()]);
const lane = "acme";

test("a stream with each SDK's defaults is measured", async (t) => {
  const { rq, name, invoice, warnings } = await openShop(t, node.url);
  const { url } = await account(name);
  const sdks = Object.values(SDKS);
  for (const generate of sdks) assert.equal(await generate(rq.fetch(name, { lane }), url, true), text);
  assert.deepEqual([await invoice(), warnings], [{ measured: sdks.length * ONE_CALL, estimated: 0 }, []]);
});

test("a program sees only the usage chunk that it has asked for, and may refuse it", async (t) => {
  const { rq, name, invoice, warnings } = await openShop(t, node.url);
  const baseURL = `${(await account(name)).url}/v1`;
  const { completions } = new OpenAI({ apiKey, baseURL, fetch: rq.fetch(name, { lane }) }).chat;
  const chunksWithoutChoices = async (options: object) => {
    let count = 0;
    for await (const { choices } of await completions.create({ ...chat, ...options, stream: true }))
      count += Number(choices.length === 0);
    return count;
  };
  assert.equal(await chunksWithoutChoices({}), 0);
  assert.equal(await chunksWithoutChoices({ stream_options: { include_usage: true } }), 1);
  assert.equal(await chunksWithoutChoices({ stream_options: { include_usage: false } }), 0);
  assert.deepEqual(await invoice(), { measured: 2 * ONE_CALL, estimated: ONE_CALL });
  assert.match(warnings.join(), /has no usage/);
});

test("a Request asks for its usage too, and keeps its headers", async (t) => {
  const { rq, name, url, provider, invoice } = await openShop(t, node.url);
  provider.respond = (response) => {
    stream(response, { choices: [], ...COMPLETION });
    response.end();
  };
  const request = new Request(url + CHAT, post({ stream: true }, { authorization: "Bearer test" }));
  assert.equal(await (await rq.fetch(name, { lane })(request)).text(), "");
  const [{ headers, body } = assert.fail()] = provider.requests;
  assert.deepEqual(
    [headers.authorization, JSON.parse(body).stream_options],
    ["Bearer test", { include_usage: true }],
  );
  assert.deepEqual(await invoice(), { measured: ONE_CALL, estimated: 0 });
});

test("the prompt of a stopped Claude stream is measured, and only its output is an estimate", async (t) => {
  const { rq, name, url, provider, invoice, rows } = await openShop(t, node.url);
  const start = { type: "message_start", message: { usage: { input_tokens: 900, output_tokens: 0 } } };
  const delta = { type: "content_block_delta", delta: { text: "abcd".repeat(50) } };
  provider.respond = (response) => stream(response, start, delta);
  const response = await rq.fetch(name, { lane })(`${url}/v1/messages`, post({ stream: true }));
  const reader = response.body?.getReader();
  await reader?.read();
  await reader?.cancel();
  assert.deepEqual(await invoice(), { measured: 900, estimated: 500 });
  assert.deepEqual((await rows())[0]?.billed, { input: 900 });
});

test("a search leaves its tokens measured, and a tier is measured only at its own price", async (t) => {
  const search = {
    usage: { input_tokens: 10, output_tokens: 20, server_tool_use: { web_search_requests: 2 } },
  };
  const priority = { ...COMPLETION, service_tier: "priority" };
  const tier = { priority_input: 2e6, priority_output: 2e7 };
  for (const [body, prices, measured, estimated, unpriced] of [
    [search, {}, ONE_CALL, 0, ["searches"]],
    [search, { searches: 1e9 }, ONE_CALL + 2000, 0, undefined],
    [priority, {}, 0, ONE_CALL, Object.keys(tier)],
    [priority, tier, 2 * ONE_CALL, 0, undefined],
  ] as const) {
    const shop = await openShop(t, node.url, { prices: { ...PRICES, ...prices } });
    shop.provider.respond = (response) => json(response, body);
    await outcome(shop.rq.fetch(shop.name, { lane })(shop.url + CHAT, post()));
    assert.deepEqual(
      [await shop.invoice(), (await shop.rows())[0]?.unpriced],
      [{ measured, estimated }, unpriced],
    );
  }
});

test("the fee of a plain request is measured if it got a response", async (t) => {
  const { rq, name, url, provider, invoice } = await openShop(t, node.url, { prices: { one: 5e9 } });
  const send = () => outcome(rq.fetch(name, { lane })(`${url}/geocode`));
  for (const status of [200, 404]) {
    provider.respond = (response) => response.writeHead(status).end();
    await send();
  }
  assert.deepEqual(await invoice(), { measured: 10_000, estimated: 0 });
});

test("paid work fails until it has a price, which may be 0", async (t) => {
  const form = new FormData();
  form.set("model", "whisper-1");
  form.set("file", new File(["RIFF"], "a.wav"));
  const speech = post({ input: "Hello, 🌍" });
  for (const [path, request, price, amount, measured] of [
    ["/v1/audio/speech", speech, "characters", 15e6, 8 * 15],
    ["/v1/audio/speech", speech, "characters", 0, 0],
    ["/v1/audio/transcriptions", { method: "POST", body: form }, "seconds", 1e8, 60_000],
    ["/v1/batches", post({ model: undefined }), "one", 0, 0],
  ] as const) {
    const { rq, name, url, provider, invoice } = await openShop(t, node.url);
    provider.respond = (response) => json(response, path.endsWith("ions") ? { usage: { seconds: 600 } } : {});
    const send = () => outcome(rq.fetch(name, { lane })(url + path, request));
    assert.match(await send(), new RegExp(`^400 .*${price}`));
    assert.equal(provider.requests.length, 0);
    await rq.resources.patch(name, { prices: { [price]: amount } });
    assert.equal(await send(), "200");
    assert.deepEqual(await invoice(), { measured, estimated: 0 }, path);
  }
});

test("a batch has the model unknown, so that a paused tenant cannot start one", async (t) => {
  const { rq, name, url, provider, definition } = await openShop(t, node.url);
  const send = () =>
    outcome(
      rq.fetch(`${name}/{model}`, { lane, provider: "openai" })(`${url}/v1/batches`, post({ model: null })),
    );
  assert.match(await send(), /^500 .*unknown/);
  await rq.templates.put(`${name}-models`, {
    ...definition,
    match: `${name}/*`,
    prices: { ...PRICES, one: 0 },
  });
  assert.equal(await send(), "200");
  await rq.resources.pause(`${name}:acme`, { forMs: "1m" });
  assert.match(await send(), /^429 .*paused/);
  assert.equal(provider.requests.length, 1);
});

test("a background response needs a maximum, which is billed as an estimate", async (t) => {
  const { rq, name, url, provider, invoice } = await openShop(t, node.url);
  provider.respond = (response) => json(response, { status: "queued" });
  const send = (fields: object) =>
    outcome(rq.fetch(name, { lane })(`${url}/v1/responses`, post({ background: true, ...fields })));
  assert.match(await send({}), /^400 .*max_output_tokens/);
  assert.equal(await send({ max_output_tokens: 700 }), "200");
  assert.deepEqual([await invoice(), provider.requests.length], [{ measured: 0, estimated: 7010 }, 1]);
});

test("a request that is aborted while it connects is free, and one that was sent is an estimate", async (t) => {
  const { rq, name, url, provider, invoice } = await openShop(t, node.url);
  const abortAt = async (to: string, isReady: () => boolean) => {
    const controller = new AbortController();
    const sent = rq.fetch(name, { lane })(to + CHAT, { ...post(), signal: controller.signal });
    await until(isReady);
    controller.abort();
    await assert.rejects(sent, { name: "AbortError" });
    return invoice();
  };

  // This server never responds to the TLS handshake.
  const sockets: Socket[] = [];
  const silent = createServer((socket) => sockets.push(socket)).listen(0, "127.0.0.1");
  t.after(() => {
    for (const socket of sockets) socket.destroy();
    silent.close();
  });
  await once(silent, "listening");
  const { port } = silent.address() as AddressInfo;
  assert.deepEqual(await abortAt(`https://127.0.0.1:${port}`, () => sockets.length > 0), {
    measured: 0,
    estimated: 0,
  });

  provider.respond = () => {};
  assert.ok((await abortAt(url, () => provider.requests.length > 0)).estimated > 0);
});
