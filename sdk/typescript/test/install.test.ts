/** `rq.install` with the real SDK packages. The tests share the global `fetch`, so they run one at a time. */

import assert from "node:assert/strict";
import { createConnection } from "node:net";
import { type TestContext, test } from "node:test";
import OpenAI from "openai-current";
import { createX509Transport } from "openai-current/auth/x509-transport";
import { Agent } from "undici";
import { ConfigurationError, type Fetch, type Resource } from "../src/index.js";
import { connect, NOWHERE, serve, startNode, startProvider, TOKENS, usedWhenIdle } from "./harness.js";
import { chat, SDKS, text } from "./sdks.js";

const [{ url }, account] = await Promise.all([startNode(), startProvider()]);
const native = globalThis.fetch;
const post = { method: "POST", body: JSON.stringify(chat) };
const COUNTED: Resource = {
  limits: { ...TOKENS.limits, rpm: { kind: "rate", quota: 400, window_ms: 3_600_000, cost: "one" } },
};

async function setUp(t: TestContext, name: string) {
  const { rq } = connect(t, url);
  await rq.resources.put(name, COUNTED);
  const leases = async () => (await usedWhenIdle(rq, name)).rpm;
  return { rq, leases, provider: await account(name.replace("/", "-")) };
}

/** With this profile, any path has a load that the token limits accept. */
const openai = { provider: "openai" } as const;
const send = async (target: string, via: Fetch = fetch) => (await via(target, post)).json();

for (const [sdk, generate] of Object.entries(SDKS)) {
  test(`${sdk}: leases equal the provider's requests`, async (t) => {
    const { rq, provider } = await setUp(t, `${sdk}/m`);
    using _ = rq.install({ [provider.url]: `${sdk}/{model}` });
    for (const stream of [false, true]) assert.equal(await generate(undefined, provider.url, stream), text);
    assert.deepEqual(await usedWhenIdle(rq, `${sdk}/m`), { rpm: 2, input: 20, output: 40 });
    assert.equal((await provider.counts()).requests, 2);
  });
}

test("the installed fetch takes a Request, and leaves other URLs to the native one", async (t) => {
  const { rq, leases, provider } = await setUp(t, "request");
  using _ = rq.install({ [provider.url]: "request" });
  await (await fetch(new Request(`${provider.url}/v1/chat/completions`, post))).json();
  assert.equal(await leases(), 1);
  assert.equal(await (await fetch("data:,text")).text(), "text");
  await assert.rejects(fetch("/relative"), TypeError);
});

test("the last uninstall restores fetch, and a kept reference follows the table", async (t) => {
  const { rq, leases, provider } = await setUp(t, "kept");
  using older = rq.install({ [NOWHERE]: "missing" });
  const kept = globalThis.fetch;
  using newer = rq.install({ [provider.url]: "kept" }, openai);
  for (const installation of [older, newer]) {
    installation.uninstall();
    await send(provider.url, kept);
    assert.equal(await leases(), 1);
  }
  assert.equal(globalThis.fetch, native);
});

test("a request takes one lease through any wrapper between rq.fetch and install", async (t) => {
  const { rq, leases, provider } = await setUp(t, "same");
  const target = `${provider.url}/v1/chat/completions`;
  using _ = rq.install({ [provider.url]: "same" }, { lane: "installed" });
  const wrappers: (Fetch | undefined)[] = [
    undefined,
    (input, init) => fetch(new Request(input, init)),
    async (input, init) => fetch(await input, { ...init }),
    rq.fetch("same"),
  ];
  for (const wrapper of wrappers) await send(target, rq.fetch("same", { lane: "own", fetch: wrapper }));
  assert.equal(await leases(), 4);
  assert.equal((await rq.resources.stats("same")).lanes?.installed, undefined);
});

test("a wrapper around the global fetch survives, and nothing is limited twice", async (t) => {
  const { rq, leases, provider } = await setUp(t, "stacked");
  const first = rq.install({ [provider.url]: "stacked" });
  const inner = globalThis.fetch;
  t.after(() => {
    // Restoring the native function directly would leave the replacement counted as still in place.
    globalThis.fetch = inner;
    first.uninstall();
  });
  const wrapper = t.mock.fn<Fetch>((input, init) => inner(input, init));
  globalThis.fetch = wrapper;
  first.uninstall();
  assert.equal(globalThis.fetch, wrapper);
  using _ = rq.install(
    { [provider.url]: "stacked" },
    { ...openai, fetch: (input, init) => fetch(input, init) },
  );
  await send(provider.url);
  assert.deepEqual([await leases(), wrapper.mock.callCount()], [1, 1]);
});

test("OpenAI's X.509 client fails with the cause, until its host is exempt", async (t) => {
  const { rq, warnings } = connect(t, url);
  const paths: unknown[] = [];
  const issued_token_type = "urn:ietf:params:oauth:token-type:access_token";
  const token = JSON.stringify({
    access_token: "test",
    token_type: "Bearer",
    expires_in: 3600,
    issued_token_type,
  });
  const mock = await serve(t, (request, response) => {
    paths.push(request.url);
    response.writeHead(200, { "content-type": "application/json" }).end(token);
  });
  // The client accepts only OpenAI's hosts, so every connection of its agent goes to the mock instead.
  const dispatcher = new Agent({
    connect(_, done) {
      const socket = createConnection(Number(new URL(mock).port), "127.0.0.1", () => done(null, socket));
    },
  });
  t.after(() => dispatcher.destroy());
  const { completions } = new OpenAI({
    workloadIdentity: { type: "x509", identityProviderId: "idp", serviceAccountId: "account" },
    x509Transport: createX509Transport({
      runtime: "node",
      dispatcher,
      certificateIdentity: "static",
      proxy: "direct",
    }),
    ...{ apiKey: null, baseURL: "https://mtls.api.openai.com/v1", maxRetries: 0 },
  }).chat;

  using _ = rq.install({ "https://api.openai.com": "openai/{model}" });
  await assert.rejects(completions.create(chat), OpenAI.APIConnectionError);
  assert.deepEqual(paths, ["/oauth/token"]);
  assert.match(warnings.join(), /cannot limit a request to https:..mtls.api.openai.com/);
  using _exempt = rq.install({ "https://mtls.api.openai.com": null });
  await completions.create(chat);
  assert.equal(paths.at(-1), "/v1/chat/completions");
});

test("an invalid table leaves fetch as it is", (t) => {
  const { rq } = connect(t, url);
  for (const resources of [{}, { [NOWHERE]: undefined }, { [NOWHERE]: "r", [`${NOWHERE}/`]: "s" }])
    assert.throws(() => rq.install(resources as Record<string, string>), ConfigurationError);
  assert.equal(globalThis.fetch, native);
});
