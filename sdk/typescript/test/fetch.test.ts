/** `rq.fetch` with the real SDK packages, and with each kind of input. `sdk/conformance` has the shared cases. */

import "./clock.js";
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import OpenAI, { toStreamingFile } from "openai-current";
import { type Fetch, presets, type Resource, Unavailable } from "../src/index.js";
import { connect, NOWHERE, ONE_SLOT, startNode, startProvider, TOKENS, usedWhenIdle } from "./harness.js";
import { apiKey, chat, SDKS, text } from "./sdks.js";
import { CHAT, ONE_CALL, openShop, outcome, post } from "./shop.js";

const [{ url }, account] = await Promise.all([startNode(), startProvider()]);

async function setUp(t: TestContext, name: string, settings: object = {}, resource: Resource = TOKENS) {
  const client = connect(t, url);
  await client.rq.resources.put(name, resource);
  return { ...client, provider: await account(name.replaceAll("/", "-"), settings) };
}

/** Limits whose windows are longer than those of the headers, so that only usage changes them. */
const COUNTED: Resource = {
  limits: { ...TOKENS.limits, rpm: { kind: "rate", quota: 400, window_ms: 3_600_000, cost: "one" } },
};
const retryNow = { "retry-after-ms": "1" };
const openai = (fetch: Fetch, base: string) =>
  new OpenAI({ apiKey, fetch, baseURL: `${base}/v1`, maxRetries: 0 });

describe("fetch", { concurrency: 4 }, () => {
  for (const [sdk, generate] of Object.entries(SDKS)) {
    test(`${sdk}: responses, streams and retries are charged their usage`, async (t) => {
      const script = [{ status: 500, headers: retryNow }];
      const { rq, provider } = await setUp(t, `${sdk}/m`, { script, gzip: true }, COUNTED);
      const fetch = rq.fetch(`${sdk}/{model}`);
      assert.equal(await generate(fetch, provider.url, false), text);
      assert.equal(await generate(fetch, provider.url, true), text);
      // The failed attempt keeps its input, but no output.
      assert.deepEqual(await usedWhenIdle(rq, `${sdk}/m`), { rpm: 3, input: 30, output: 40 });
      assert.equal((await provider.counts()).requests, 3);
    });

    test(`${sdk}: a stream with the SDK's defaults is measured`, async (t) => {
      const { rq, name, invoice, warnings } = await openShop(t, url);
      assert.equal(await generate(rq.fetch(name, { lane: "acme" }), (await account(name)).url, true), text);
      assert.deepEqual([await invoice(), warnings], [{ measured: ONE_CALL, estimated: 0 }, []]);
    });

    test(`${sdk}: a maximum above the daily quota reserves a tenth of it`, async (t) => {
      const name = `${sdk}-daily`;
      const output = { kind: "rate", quota: 30_000, window_ms: 86_400_000, cost: "output" };
      const { rq, provider } = await setUp(t, name, { counts: "usage" }, { limits: { output } });
      const reserved: unknown[] = [];
      const fetch: Fetch = async (input, init) => {
        for await (const lease of rq.resources.leases(name, "held")) reserved.push(lease.charged);
        return globalThis.fetch(input, init);
      };
      assert.equal(await generate(rq.fetch(name, { fetch }), provider.url, true, 64_000), text);
      assert.deepEqual([reserved, await usedWhenIdle(rq, name)], [[{ output: 3000 }], { output: 20 }]);
    });

    test(`${sdk}: a queue timeout arrives once, with its cause`, async (t) => {
      const { rq, provider } = await setUp(t, `${sdk}-full`, {}, ONE_SLOT);
      await using _held = await rq.acquire(`${sdk}-full`);
      const limited = rq.fetch(`${sdk}-full`, { timeoutMs: 50 });
      const fetch = t.mock.fn(limited);
      await assert.rejects(generate(fetch, provider.url, false), /wait-timeout/);
      assert.deepEqual([fetch.mock.callCount(), (await provider.counts()).requests], [1, 0]);
    });

    test(`${sdk}: an unavailable cluster is not retried`, async (t) => {
      const fetch = t.mock.fn(connect(t, NOWHERE, { retryTimeoutMs: 100 }).rq.fetch("r"));
      const expected = sdk.startsWith("ai") ? Unavailable : { status: 503, message: /Cannot connect/ };
      await assert.rejects(generate(fetch, NOWHERE, false), expected);
      assert.equal(fetch.mock.callCount(), 1);
    });
  }

  test("a Request and a web stream are measured, and arrive unchanged", async (t) => {
    const { rq, provider } = await setUp(t, "average", {}, COUNTED);
    const reserved: unknown[] = [];
    const fetch = rq.fetch("average", {
      fetch: async (input, init) => {
        for await (const lease of rq.resources.leases("average")) reserved.push(lease.charged?.output);
        return globalThis.fetch(input, init);
      },
    });
    const body = JSON.stringify({ ...chat, max_tokens: undefined });
    const target = `${provider.url}/v1/chat/completions`;
    await (await fetch(new Request(target, { method: "POST", body }))).json();
    await usedWhenIdle(rq, "average");
    await (await fetch(target, { method: "POST", body: new Blob([body]).stream() })).json();
    assert.deepEqual(reserved, [200, 20]);
    assert.equal((await provider.counts()).last.body, body);
  });

  test("plain HTTP is unchanged, and an unread body ends its lease", async (t) => {
    const script = [{ status: 201, headers: { "x-mine": "1" }, body: "text" }, { status: 999 }];
    const { rq, provider } = await setUp(t, "plain", { script }, ONE_SLOT);
    const fetch = rq.fetch("plain");
    const response = await fetch(`${provider.url}/x`, {
      headers: { "RateQueue-Priority": "1", "x-app": "2" },
    });
    const { headers } = (await provider.counts()).last;
    assert.deepEqual([headers["x-app"], headers["ratequeue-priority"]], ["2", undefined]);
    assert.equal((await fetch(provider.url)).status, 999);
    assert.deepEqual(
      [response.status, response.url, response.headers.get("x-mine"), await response.text()],
      [201, `${provider.url}/x`, "1", "text"],
    );
    const invalid = await fetch(provider.url, { headers: { "RateQueue-Priority": "high" } });
    assert.deepEqual([invalid.status, invalid.headers.get("x-should-retry")], [400, "false"]);
  });
});

test("a Request asks for its usage too, and keeps its headers", async (t) => {
  const { rq, name, invoice } = await openShop(t, url);
  const provider = await account(name);
  const request = new Request(provider.url + CHAT, post({ stream: true }, { authorization: "Bearer test" }));
  assert.doesNotMatch(await (await rq.fetch(name, { lane: "acme" })(request)).text(), /usage/);
  const { headers, body } = (await provider.counts()).last;
  assert.deepEqual(
    [headers.authorization, JSON.parse(body).stream_options],
    ["Bearer test", { include_usage: true }],
  );
  assert.deepEqual(await invoice(), { measured: ONE_CALL, estimated: 0 });
});

test("the model of a form is found in every kind of body, which arrives intact", async (t) => {
  const { rq, provider } = await setUp(t, "form/whisper", {}, COUNTED);
  const audio = "RIFF".repeat(100_000);
  const fetch = rq.fetch("form/{model}", { provider: "openai" });
  const { transcriptions } = openai(fetch, provider.url).audio;

  const form = new FormData();
  form.set("file", new File([audio], "a.wav"));
  form.set("model", "whisper");
  const encoded = new Response(form);
  const bytes = Buffer.from(await encoded.arrayBuffer());
  const split = bytes.lastIndexOf("whisper") + 3;
  const target = `${provider.url}/v1/audio/transcriptions`;
  const upload = (body: unknown) =>
    fetch(target, { method: "POST", headers: encoded.headers, body, duplex: "half" } as RequestInit);
  const streamed = toStreamingFile(new Blob([audio]).stream(), "a.wav");
  const ways = [
    () => transcriptions.create({ file: new File([audio], "a.wav"), model: "whisper" }),
    () => transcriptions.create({ file: streamed, model: "whisper" }),
    () => fetch(new Request(target, { method: "POST", body: form })),
    () => upload(bytes),
    () => upload(Readable.from([bytes.subarray(0, split), bytes.subarray(split)])),
  ];
  for (const [n, send] of ways.entries()) {
    await send();
    const { requests, last } = await provider.counts();
    assert.deepEqual(
      [requests, last.body.includes(audio), last.body.includes("whisper")],
      [n + 1, true, true],
    );
  }
  assert.equal((await usedWhenIdle(rq, "form/whisper")).rpm, ways.length);
});

test("a port that fetch does not allow and a failed TLS handshake use no tokens", async (t) => {
  const { rq } = await setUp(t, "unsent", {}, COUNTED);
  for (const base of [NOWHERE, url.replace("http", "https")]) {
    const { completions } = openai(rq.fetch("unsent"), base).chat;
    await assert.rejects(completions.create(chat), OpenAI.APIConnectionError);
  }
  assert.deepEqual(await usedWhenIdle(rq, "unsent"), { rpm: 2, input: 0, output: 0 });
});

test("a token that is rejected after a wait is fetched again", async (t) => {
  const { rq, provider } = await setUp(t, "token", { script: [{ status: 401 }, { status: 401 }] });
  let tokens = 0;
  const options = {
    apiKey: async () => `token-${++tokens}`,
    baseURL: `${provider.url}/v1`,
    fetch: rq.fetch("token"),
  };
  const { completions } = new OpenAI(options).chat;
  await rq.resources.pause("token", { forMs: 2000 });
  // The second 401 follows no wait, and is final.
  await assert.rejects(completions.create(chat), { status: 401 });
  const { requests, last } = await provider.counts();
  assert.deepEqual([requests, last.headers.authorization], [2, "Bearer token-2"]);
});

test("Bedrock is detected only where no request has had a load of 1", async (t) => {
  const reply = { status: 200, body: { usage: { inputTokens: 10, outputTokens: 20 } } };
  const limits = { units: { kind: "rate", quota: 1_000_000, window_ms: 86_400_000 } };
  const { rq, provider } = await setUp(t, "bedrock", { script: [reply, reply] }, { limits });
  const target = `${provider.url}/model/m/converse`;
  await outcome(rq.fetch("bedrock")(target, post()));
  assert.deepEqual(await usedWhenIdle(rq, "bedrock"), { units: 1 });
  using _ = rq.install({ [`${provider.url}/model`]: "bedrock" });
  await outcome(fetch(target, post()));
  assert.deepEqual(await usedWhenIdle(rq, "bedrock"), { units: 31 });
});

test("Infinity is a timeout too, so its request waits during a provider's outage", async (t) => {
  const script = [{ status: 529, headers: { "retry-after": "50" } }];
  const { rq, provider } = await setUp(t, "down", { script }, presets.anthropic());
  const send = (options = {}) => outcome(rq.fetch("down", options)(`${provider.url}/v1/messages`, post()));
  assert.equal(await send(), "529");
  const waiter = send({ timeoutMs: Infinity });
  await sleep(3000);
  assert.deepEqual(
    [(await rq.resources.stats("down")).queue_depth, (await provider.counts()).requests],
    [1, 1],
  );
  await rq.resources.resume("down");
  assert.equal(await waiter, "200");
});
