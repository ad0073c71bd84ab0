/**
 * `rq.install` and the clients that have kept the original `fetch`. The tests share its dispatcher, so they run one
 * at a time. `versions/` repeats them on newer versions of Node.js, each with its own version of undici.
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import { createRequire } from "node:module";
import { type AddressInfo, createConnection } from "node:net";
import { pipeline } from "node:stream";
import { buffer } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { brotliCompressSync, gzipSync } from "node:zlib";
import OpenAI from "openai-current";
import { ConfigurationError, type Fetch, type FetchOptions, type Resource } from "../src/index.js";
import { isNativeFetch } from "../src/undici/index.js";
import { connect, serve, startNode, startProvider, TOKENS, until, usedWhenIdle } from "./harness.js";
import { apiKey, chat, SDKS, text } from "./sdks.js";
import { CHAT, COMPLETION, json, ONE_CALL, openShop, post, stream } from "./shop.js";

const [node, account] = await Promise.all([startNode(), startProvider()]);
const original = globalThis.fetch;
const undici: typeof import("undici") = createRequire(import.meta.url)(process.env.TEST_UNDICI ?? "undici");
const calls = { kind: "rate", quota: 100, window_ms: 3_600_000, cost: "one" };
/** A second lease of one request would wait for the first, and time out. */
const ONE_AT_A_TIME: Resource = { limits: { calls, slots: { kind: "concurrency", quota: 1, cost: "one" } } };

let resources = 0;

/** Installs a server that responds with the path, and redirects `/redirect`. */
async function setUp(t: TestContext, options: FetchOptions = {}, definition = ONE_AT_A_TIME) {
  const { rq, warnings } = connect(t, node.url);
  const name = `earlier-${resources++}`;
  await rq.resources.put(name, definition);
  const paths: string[] = [];
  const url = await serve(t, ({ url: path = "" }, response) => {
    paths.push(path);
    if (path === "/redirect") response.writeHead(307, { location: "/target" });
    response.end(path);
  });
  const installation = rq.install({ [url]: name }, { timeoutMs: 30_000, ...options });
  t.after(installation.uninstall);
  const leases = async () => (await usedWhenIdle(rq, name)).calls;
  return { rq, warnings, name, url, paths, installation, leases };
}

/** Returns an agent that counts its requests. */
function countingAgent(t: TestContext, options: { connections?: number } = {}) {
  const agent = new undici.Agent(options);
  t.after(() => agent.destroy());
  return { agent, dispatches: t.mock.method(agent, "dispatch").mock };
}

function setGlobal(t: TestContext, dispatcher: import("undici").Dispatcher): void {
  const before = undici.getGlobalDispatcher();
  undici.setGlobalDispatcher(dispatcher);
  t.after(() => undici.setGlobalDispatcher(before));
}

const read = async (response: ReturnType<Fetch>) => (await response).text();
const through = (dispatcher: unknown) => ({ dispatcher }) as RequestInit;

test("the native fetch is recognized, so that it needs no asynchronous context", () => {
  const wrapper: Fetch = (input, init) => original(input, init);
  assert.deepEqual([original, wrapper].map(isNativeFetch), [true, false]);
});

test("2 of 10 requests pass a limit of 2, and the others get the SDK's rate limit error", async (t) => {
  const { url, counts } = await account("two");
  const openai = new OpenAI({ apiKey, baseURL: `${url}/v1` });
  const { rq } = connect(t, node.url);
  await rq.resources.put("two/m", { limits: { calls: { ...calls, quota: 2 } } });
  using _ = rq.install({ [url]: "two/{model}" }, { timeoutMs: 0 });
  const results = await Promise.allSettled(
    Array.from({ length: 10 }, () => openai.chat.completions.create(chat)),
  );
  const rejected = results.filter((each) => "reason" in each && each.reason instanceof OpenAI.RateLimitError);
  assert.deepEqual([rejected.length, (await counts()).requests], [8, 2]);
});

for (const sdk of ["openai7", "anthropic", "ai7"]) {
  test(`${sdk}: responses and streams are counted`, async (t) => {
    const { rq } = connect(t, node.url);
    const { url } = await account(sdk);
    await rq.resources.put(`${sdk}/m`, { limits: { ...TOKENS.limits, rpm: calls } });
    using _ = rq.install({ [url]: `${sdk}/{model}` });
    for (const isStream of [false, true]) assert.equal(await SDKS[sdk]?.(original, url, isStream), text);
    assert.deepEqual(await usedWhenIdle(rq, `${sdk}/m`), { rpm: 2, input: 20, output: 40 });
  });
}

test("concurrent requests keep their tenants, and a compressed response is billed", async (t) => {
  const { rq, name, url, provider, spent, invoice } = await openShop(t, node.url);
  using _ = rq.install({ [url]: name });
  for (const [coding, encode] of Object.entries({ gzip: gzipSync, br: brotliCompressSync })) {
    const body = encode(JSON.stringify(COMPLETION));
    const headers = {
      "content-type": "application/json",
      "content-encoding": coding,
      "content-length": body.length,
    };
    provider.respond = (response) => response.writeHead(200, headers).end(body);
    const sent = [
      ...["acme", "hooli"].map((lane) => rq.options({ lane }, () => original(url + CHAT, post()))),
      original(url + CHAT, post({}, { "RateQueue-Lane": "acme" })),
    ];
    for (const response of await Promise.all(sent)) assert.deepEqual(await response.json(), COMPLETION);
  }
  assert.deepEqual([await spent("acme"), await spent("hooli")], [4 * ONE_CALL, 2 * ONE_CALL]);
  assert.equal((await invoice()).estimated, 0);
  assert.doesNotMatch(provider.requests.flatMap(({ headers }) => Object.keys(headers)).join(), /ratequeue/);
});

test("an abort leaves the queue, and ends a request or a stream with its connection", async (t) => {
  const { rq, name, url, provider } = await openShop(t, node.url);
  using _ = rq.install({ [url]: name }, { lane: "acme" });
  const stats = () => rq.resources.stats(name);
  const start = (respond: (response: ServerResponse) => unknown) => {
    const abort = new AbortController();
    const closed = new Promise((resolve) => {
      provider.respond = (response) => [resolve(once(response, "close")), respond(response)];
    });
    return { abort, closed, response: original(url + CHAT, { ...post(), signal: abort.signal }) };
  };

  await rq.resources.pause(name);
  const queued = start(json);
  await until(async () => (await stats()).queue_depth === 1);
  queued.abort.abort();
  await assert.rejects(queued.response, { name: "AbortError" });
  await until(async () => (await stats()).queue_depth === 0);
  await rq.resources.resume(name);

  const hung = start(() => {});
  await until(() => provider.requests.length === 1);
  hung.abort.abort();
  await Promise.all([assert.rejects(hung.response, { name: "AbortError" }), hung.closed]);

  for (const ending of ["abort", "cancel"]) {
    await usedWhenIdle(rq, name);
    const open = start((response) => stream(response, { choices: [] }));
    const reader = (await open.response).body?.getReader();
    assert.match(new TextDecoder().decode((await reader?.read())?.value), /^data/);
    assert.equal((await stats()).held, 1);
    await (ending === "abort" ? open.abort.abort() : reader?.cancel());
    await open.closed;
  }
  await usedWhenIdle(rq, name);
  assert.equal(provider.requests.length, 3);
});

test("uploads arrive intact, and a download advances only as it is read", async (t) => {
  const { rq } = connect(t, node.url);
  await rq.resources.put("transfer/m", ONE_AT_A_TIME);
  let download: ServerResponse | undefined;
  const url = await serve(t, async (request, response) => {
    if (request.method === "GET") download = response.end(Buffer.alloc(64 << 20));
    else
      response.writeHead(200, { "content-type": request.headers["content-type"] }).end(await buffer(request));
  });
  using _ = rq.install({ [url]: "transfer/{model=m}" });
  const bytes = Uint8Array.from({ length: 300_000 }, (_, n) => n);
  const form = new FormData();
  form.set("model", "m");
  form.set("file", new Blob([bytes]));
  const echoed = await (await original(url, { method: "POST", body: form })).formData();
  assert.deepEqual(new Uint8Array(await (echoed.get("file") as Blob).arrayBuffer()), bytes);
  const upload = {
    method: "POST",
    headers: { "content-type": "a/b" },
    body: new Blob([bytes]).stream(),
    duplex: "half",
  };
  assert.deepEqual(new Uint8Array(await (await original(url, upload)).arrayBuffer()), bytes);

  const response = await original(url);
  await sleep(200);
  assert.equal(download?.writableFinished, false);
  assert.equal((await response.arrayBuffer()).byteLength, 64 << 20);
  assert.equal((await usedWhenIdle(rq, "transfer/m")).calls, 3);
});

test("a connection error keeps its cause, and costs no tokens", async (t) => {
  const { rq } = connect(t, node.url);
  await rq.resources.put("refused", TOKENS);
  using _ = rq.install({ "http://127.0.0.1:2": "refused" });
  await assert.rejects(
    original(`http://127.0.0.1:2${CHAT}`, post()),
    ({ cause }) => cause.code === "ECONNREFUSED",
  );
  assert.equal((await usedWhenIdle(rq, "refused")).input, 0);
});

test("a request that a layer has sent takes no second lease, nor does its redirect", async (t) => {
  const { rq, name, url, leases } = await setUp(t);
  const rebuilding: Fetch = async (input, init) => {
    await sleep(1);
    return original(new Request(input, init).clone());
  };
  const inners = [undefined, original, rebuilding, undici.fetch as unknown as Fetch];
  const senders = [fetch, ...inners.map((inner) => rq.fetch(name, { fetch: inner }))];
  for (const send of senders) assert.equal(await read(send(`${url}/redirect`)), "/target");
  assert.equal(await leases(), senders.length);
});

test("an asynchronous wrapper below install causes no second lease", async (t) => {
  t.mock.method(globalThis, "fetch", async (input: string, init: RequestInit) => {
    await sleep(1);
    return original(new Request(input, init));
  });
  const { url, leases, installation } = await setUp(t);
  assert.equal(await read(fetch(`${url}/redirect`)), "/target");
  installation.uninstall();
  assert.equal(await leases(), 1);
});

test("each hop of an earlier client's redirect is a request", async (t) => {
  const { url, leases } = await setUp(t);
  const response = await original(`${url}/redirect`);
  assert.deepEqual([response.redirected, await response.text(), await leases()], [true, "/target", 2]);
});

for (const order of ["before", "after"]) {
  test(`a global dispatcher that is set ${order} install sends the limited requests`, async (t) => {
    const { agent, dispatches } = countingAgent(t);
    if (order === "before") setGlobal(t, agent);
    const { url, leases, installation } = await setUp(t);
    if (order === "after") setGlobal(t, agent);
    for (const send of [original, fetch, undici.fetch as unknown as Fetch])
      assert.equal(await read(send(url)), "/");
    assert.equal(await (await undici.request(url, { headers: ["a", "1", "a", "2"] })).body.text(), "/");
    assert.deepEqual([await leases(), dispatches.callCount()], [4, 4]);

    installation.uninstall();
    assert.equal(undici.getGlobalDispatcher(), agent);
    await read(original(url));
    assert.equal(await leases(), 4);
  });
}

test("a global dispatcher that is built on the previous one takes one lease", async (t) => {
  const { url, leases } = await setUp(t);
  const delayed = undici.getGlobalDispatcher().compose((dispatch) => (options, handler) => {
    setTimeout(() => dispatch(options, handler), 1);
    return true;
  });
  setGlobal(t, delayed);
  for (const send of [original, fetch]) assert.equal(await read(send(url)), "/");
  assert.equal(await leases(), 2);
});

test("a MockAgent still responds", async (t) => {
  const { url, paths, leases } = await setUp(t);
  const mock = new undici.MockAgent();
  mock.get(url).intercept({ path: "/", method: "POST", body: "sent" }).reply(201, "mocked").times(2);
  setGlobal(t, mock);
  for (const send of [original, fetch])
    assert.equal(await read(send(url, { method: "POST", body: "sent" })), "mocked");
  assert.deepEqual([await leases(), paths], [2, []]);
});

test("a dispatcher of one request works with the installed fetch, also if its connections are busy", async (t) => {
  const { url, leases, warnings } = await setUp(t, {}, { limits: { calls } });
  const { agent, dispatches } = countingAgent(t, { connections: 1 });
  const texts = await Promise.all(
    Array.from({ length: 20 }, () => read(fetch(`${url}/redirect`, through(agent)))),
  );
  assert.deepEqual(
    [...new Set(texts), await leases(), dispatches.callCount(), warnings],
    ["/target", 20, 40, []],
  );
});

test("with the original fetch, such a request fails unsent, unless its URL is exempt", async (t) => {
  const { rq, url, paths, warnings } = await setUp(t);
  const { agent } = countingAgent(t);
  for (const send of [original, undici.fetch as unknown as Fetch])
    await assert.rejects(send(url, through(agent)), ({ cause }) => cause instanceof ConfigurationError);
  assert.deepEqual([paths, warnings.length], [[], 1]);
  assert.match(warnings.join(), /own undici dispatcher.*after install/);

  using _ = rq.install({ [`${url}/exempt`]: null });
  assert.equal(await read(original(`${url}/exempt`, through(agent))), "/exempt");
});

test("it also fails while limited requests are running", async (t) => {
  const { rq, name, url, provider } = await openShop(t, node.url);
  const held: ServerResponse[] = [];
  provider.respond = (response) => held.push(response);
  using _ = rq.install({ [url]: name }, { lane: "acme" });
  const running = [fetch, original, rq.fetch(name, { lane: "acme" })].map((send) =>
    read(send(url + CHAT, post())),
  );
  await until(() => held.length === 3);
  await assert.rejects(original(url + CHAT, { ...post(), ...through(countingAgent(t).agent) }));
  for (const response of held) json(response);
  await Promise.all(running);
  assert.equal(provider.requests.length, 3);
});

test("requests that are aborted while they wait for a connection cause no other request to fail", async (t) => {
  const { rq, warnings } = connect(t, node.url);
  await rq.resources.put("aborted", { limits: { calls } });
  const held: ServerResponse[] = [];
  let isHeld = true;
  const url = await serve(t, (_, response) => {
    response.setHeader("connection", "close");
    if (isHeld) held.push(response);
    else response.end("sent");
  });
  using _ = rq.install({ [url]: "aborted" });
  const { agent, dispatches } = countingAgent(t, { connections: 4 });
  const abort = new AbortController();
  const send = async (count: number, signal: AbortSignal | null = null) => {
    const expected = dispatches.callCount() + count;
    const sent = Array.from({ length: count }, () => read(fetch(url, { ...through(agent), signal })));
    const all = Promise.allSettled(sent);
    await until(() => dispatches.callCount() === expected);
    return { all };
  };
  await send(4);
  await until(() => held.length === 4);
  const [aborted, kept] = [await send(3, abort.signal), await send(1)];
  abort.abort();
  await aborted.all;
  isHeld = false;
  for (const response of held) response.end();
  assert.deepEqual([await kept.all, warnings], [[{ status: "fulfilled", value: "sent" }], []]);
});

test("a redirect passes a forward proxy's tunnel", async (t) => {
  const { url, leases, warnings } = await setUp(t);
  const proxy = createServer().on("connect", (_, socket) => {
    socket.write("HTTP/1.1 200 OK\r\n\r\n");
    pipeline(socket, createConnection(Number(new URL(url).port), "127.0.0.1"), socket, () => {});
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  const uri = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  const agent = new undici.ProxyAgent({ uri, proxyTunnel: true });
  t.after(() => agent.destroy().then(() => proxy.close()));
  setGlobal(t, agent);
  assert.deepEqual([await read(fetch(`${url}/redirect`)), await leases(), warnings], ["/target", 1, []]);
});

test("a request's dispatcher that is built on the global one retries and redirects under one lease", async (t) => {
  const { rq } = connect(t, node.url);
  await rq.resources.put("retried", ONE_AT_A_TIME);
  let requests = 0;
  const url = await serve(t, (_, response) =>
    response.writeHead([500, 307, 200][requests++ % 3] ?? 0, { location: "/" }).end("sent"),
  );
  using _ = rq.install({ [url]: "retried" }, { timeoutMs: 30_000 });
  const [global, retry] = [undici.getGlobalDispatcher(), { minTimeout: 1 }];
  const agents = [new undici.RetryAgent(global, retry), global.compose(undici.interceptors.retry(retry))];
  for (const agent of agents) assert.equal(await read(fetch(url, through(agent))), "sent");
  assert.deepEqual([(await usedWhenIdle(rq, "retried")).calls, requests], [2, 6]);
});

test("a wrapper that sends from a queue bills each request once, to its own tenant", async (t) => {
  const { rq, name, url, provider, spent } = await openShop(t, node.url);
  const held: ServerResponse[] = [];
  provider.respond = (response) => held.push(response);
  const queue: (() => void)[] = [];
  const timer = setInterval(() => queue.shift()?.(), 1);
  t.after(() => clearInterval(timer));
  const queued: Fetch = (...request) =>
    new Promise((resolve) => queue.push(() => resolve(original(...request))));
  using _ = rq.install({ [url]: name }, { lane: "hooli" });

  const limited = read(rq.fetch(name, { lane: "acme", fetch: queued })(url + CHAT, post()));
  await until(() => held.length === 1);
  const earlier = read(queued(url + CHAT, post()));
  await until(() => held.length === 2);
  for (const response of held) json(response);
  await Promise.all([limited, earlier]);
  assert.deepEqual([await spent("acme"), await spent("hooli")], [ONE_CALL, ONE_CALL]);
});

test("the model is found in a form of the undici package", async (t) => {
  const { rq } = connect(t, node.url);
  await rq.resources.put("form/m", ONE_AT_A_TIME);
  const url = await serve(t, async (request, response) => response.end(await buffer(request)));
  setGlobal(t, countingAgent(t).agent);
  using _ = rq.install({ [url]: "form/{model}" });
  const body = new undici.FormData();
  body.set("model", "m");
  assert.match(await (await undici.request(url, { method: "POST", body })).body.text(), /name="model"/);
  assert.equal((await usedWhenIdle(rq, "form/m")).calls, 1);
});
