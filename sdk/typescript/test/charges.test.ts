/** The loads and the charges of `rq.fetch`, with the real SDK packages and a real node. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { Readable } from "node:stream";
import { text as readText } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { promisify } from "node:util";
import Anthropic from "@anthropic-ai/sdk";
import OpenAI, { toStreamingFile } from "openai-current";
import { type Fetch, type Limit, presets, type RateQueue, type Resource } from "../src/index.js";
import { connect, NOWHERE, serve, startNode, startProvider, until, usedWhenIdle } from "./harness.js";
import { apiKey, chat, SDKS, text } from "./sdks.js";

const [{ url }, account] = await Promise.all([startNode(), startProvider()]);
const daily = (cost: string, quota = 1_000_000): Limit => ({
  kind: "rate",
  quota,
  window_ms: 86_400_000,
  cost,
});
/** Limits that only usage changes, because their windows are longer than those of the headers. */
const COUNTED: Resource = { limits: { calls: daily("one"), input: daily("input"), output: daily("output") } };
/** Without a long window on output, which reserves the maximum for any provider. */
const ESTIMATED: Resource = {
  limits: { ...COUNTED.limits, output: { ...daily("output"), window_ms: 60_000 } },
};
const STREAM = { "content-type": "text/event-stream" };
const JSON_TYPE = { "content-type": "application/json" };

const event = (data: { type?: string; [field: string]: unknown }) =>
  `${data.type ? `event: ${data.type}\n` : ""}data: ${JSON.stringify(data)}\n\n`;
const post = (body: object) => ({ method: "POST", headers: JSON_TYPE, body: JSON.stringify(body) });
const openai = (fetch: Fetch, base: string, maxRetries = 0) =>
  new OpenAI({ apiKey, fetch, baseURL: `${base}/v1`, maxRetries });

async function setUp(t: TestContext, name: string, resource = COUNTED) {
  const client = connect(t, url);
  await client.rq.resources.put(name, resource);
  return client;
}

/** Returns a `fetch` that records the charges of the resource's lease before it sends. */
function recording(rq: RateQueue, resource: string) {
  const charges: Record<string, number>[] = [];
  const fetch: Fetch = async (input, init) => {
    for await (const lease of rq.resources.leases(resource, "held")) charges.push(lease.charged ?? {});
    return globalThis.fetch(input, init);
  };
  return { charges, fetch };
}

describe("loads", { concurrency: 4 }, () => {
  for (const [sdk, generate] of Object.entries(SDKS)) {
    test(`${sdk}: a maximum above the daily quota reserves a tenth of it`, async (t) => {
      const { rq } = await setUp(t, `${sdk}-hello`, { limits: { output: daily("output", 30_000) } });
      const provider = await account(`${sdk}-hello`, { counts: "usage" });
      const { charges, fetch } = recording(rq, `${sdk}-hello`);
      assert.equal(await generate(rq.fetch(`${sdk}-hello`, { fetch }), provider.url, true, 64_000), text);
      assert.deepEqual(
        [charges, await usedWhenIdle(rq, `${sdk}-hello`)],
        [[{ output: 3000 }], { output: 20 }],
      );
    });
  }

  test("Azure's maximum is reserved, and a budget gets the real usage", async (t) => {
    const { rq } = await setUp(t, "azure");
    const { charges, fetch } = recording(rq, "azure");
    const target = `${(await account("azure")).url}/openai/deployments/d/chat/completions`;
    await (await rq.fetch("azure", { fetch })(target, post(chat))).json();
    assert.deepEqual(charges, [{ calls: 1, input: 10, output: 500 }]);
    assert.deepEqual(await usedWhenIdle(rq, "azure"), { calls: 1, input: 10, output: 20 });
  });

  test("each resource learns its own output and its cache hits, across fetch functions", async (t) => {
    const { rq } = await setUp(t, "learn/a", ESTIMATED);
    await rq.resources.put("learn/b", ESTIMATED);
    const baseURL = (await account("learn", { limits: { input: 1_000_000 } })).url;
    const system = [
      { type: "text" as const, text: "abcd".repeat(50_000), cache_control: { type: "ephemeral" as const } },
    ];
    const loads = [];
    for (const model of "aaab") {
      const { charges, fetch } = recording(rq, `learn/${model}`);
      const { messages } = new Anthropic({ apiKey, baseURL, fetch: rq.fetch("learn/{model}", { fetch }) });
      await messages.create({ ...chat, model, system });
      await usedWhenIdle(rq, `learn/${model}`);
      loads.push([charges[0]?.input, charges[0]?.output]);
    }
    // The first request writes the cache, which is one high sample. The second one reads it.
    assert.deepEqual(loads, [
      [5001, 200],
      [5001, 20],
      [2501, 20],
      [5001, 200],
    ]);
  });

  for (const kind of ["resource", "template"]) {
    test(`an estimate is capped at the quota of an unread ${kind}, but a given load is not`, async (t) => {
      const [name, limits] = [`capped-${kind}`, { input: daily("input", 1000), output: daily("output", 50) }];
      const admin = connect(t, url).rq;
      if (kind === "resource") await admin.resources.put(name, { limits });
      else await admin.templates.put(name, { match: `${name}*`, limits });
      const { rq } = connect(t, url);
      const { charges, fetch } = recording(admin, name);
      const target = `${(await account(name)).url}/v1/messages`;
      const request = post({ ...chat, system: "abcd".repeat(5000) });

      const given = await rq.fetch(name, { load: { input: 1001 } })(target, request);
      assert.deepEqual([given.status, given.headers.get("ratequeue-error")], [400, "load-exceeds-capacity"]);
      assert.equal((await rq.fetch(name, { fetch })(target, request)).status, 200);
      assert.deepEqual(charges, [{ input: 1000, output: 50 }]);
    });
  }

  test("a lane's ceiling still rejects an estimate", async (t) => {
    const { rq } = await setUp(t, "lane", { ...COUNTED, lanes: { small: { max: { output: 100 } } } });
    const response = await rq.fetch("lane", { lane: "small" })(`${NOWHERE}/v1/messages`, post(chat));
    assert.deepEqual(
      [response.status, response.headers.get("ratequeue-error")],
      [400, "load-exceeds-capacity"],
    );
  });

  test("a pool asks for its largest load, and for the next member's own after a failure", async (t) => {
    const { rq } = await setUp(t, "pool-azure");
    await rq.resources.put("pool-other", ESTIMATED);
    const [azure, other] = await Promise.all([
      account("pool-azure", { script: [{ status: 429 }] }),
      account("pool-other", { counts: "usage" }),
    ]);
    const [first, second] = [recording(rq, "pool-azure"), recording(rq, "pool-other")];
    const pool = {
      "pool-azure": { baseURL: `${azure.url}/openai/deployments/d` },
      "pool-other": { baseURL: `${other.url}/v1` },
    };
    const fetch: Fetch = (input, init) =>
      (String(input).includes("azure") ? first : second).fetch(input, init);
    await openai(rq.fetch(pool, { fetch }), other.url).chat.completions.create(chat);
    assert.deepEqual([first.charges[0]?.output, second.charges[0]?.output], [500, 200]);
    assert.deepEqual(await usedWhenIdle(rq, "pool-azure"), { calls: 1, input: 0, output: 0 });
  });
});

describe("charges", { concurrency: 4 }, () => {
  test("attempts that were never sent use no tokens, but one without a response keeps its load", async (t) => {
    const { rq } = await setUp(t, "unsent");
    const fetch = rq.fetch("unsent");
    const disconnects = await serve(t, (request) => request.socket.destroy());
    // A closed port, a port that fetch does not allow, and TLS to a server that has none.
    for (const base of ["http://127.0.0.1:2", NOWHERE, disconnects.replace("http", "https")]) {
      await assert.rejects(openai(fetch, base).chat.completions.create(chat), OpenAI.APIConnectionError);
    }
    assert.deepEqual(await usedWhenIdle(rq, "unsent"), { calls: 3, input: 0, output: 0 });
    await assert.rejects(openai(fetch, disconnects).chat.completions.create(chat), OpenAI.APIConnectionError);
    assert.deepEqual(await usedWhenIdle(rq, "unsent"), { calls: 4, input: 10, output: 200 });
  });

  test("a rejected request uses no tokens, with an estimated or an explicit load", async (t) => {
    const { rq } = await setUp(t, "rejected", { limits: { tokens: daily("load") } });
    const provider = await account("rejected", { script: [400, 401, 403].map((status) => ({ status })) });
    for (const load of [undefined, 700, { input: 300, output: 400 }]) {
      await assert.rejects(
        openai(rq.fetch("rejected", { load }), provider.url).chat.completions.create(chat),
      );
    }
    assert.deepEqual(await usedWhenIdle(rq, "rejected"), { tokens: 0 });
  });

  for (const [passed, charged] of [
    [2000, 2000],
    [10, 200],
  ] as const) {
    test(`a stream that is stopped after ${passed} tokens is charged ${charged}`, async (t) => {
      const { rq } = await setUp(t, `stopped-${passed}`);
      const base = await serve(t, (_, response) => {
        response
          .writeHead(200, STREAM)
          .write(event({ choices: [{ delta: { content: "abcd".repeat(passed) } }] }));
      });
      const { completions } = openai(rq.fetch(`stopped-${passed}`), base).chat;
      for await (const _ of await completions.create({ ...chat, max_tokens: null, stream: true })) break;
      assert.deepEqual(await usedWhenIdle(rq, `stopped-${passed}`), { calls: 1, input: 10, output: charged });
    });
  }

  test("hidden input is debited while the stream is still open", async (t) => {
    const { rq } = await setUp(t, "early");
    const message = { role: "assistant", content: [], usage: { input_tokens: 9000, output_tokens: 1 } };
    const baseURL = await serve(t, (_, response) => {
      response.writeHead(200, STREAM).write(event({ type: "message_start", message }));
    });
    const { messages } = new Anthropic({ apiKey, baseURL, fetch: rq.fetch("early") });
    const stream = await messages.create({ ...chat, stream: true });
    await until(async () => (await rq.resources.stats("early")).limits.input?.used === 9000);
    stream.controller.abort();
    assert.deepEqual(await usedWhenIdle(rq, "early"), { calls: 1, input: 9000, output: 200 });
  });

  test("the tokens of other endpoints are counted", async (t) => {
    const { rq } = await setUp(t, "images");
    const usage = { input_tokens: 50, output_tokens: 4000, total_tokens: 4050 };
    const base = await serve(t, (_, response) =>
      response.writeHead(200, JSON_TYPE).end(JSON.stringify({ usage })),
    );
    const client = openai(rq.fetch("images"), base);
    await client.images.generate({ model: "m", prompt: "a cat" });
    // A stored response repeats usage that has been counted.
    await client.responses.retrieve("resp_1").asResponse();
    assert.deepEqual(await usedWhenIdle(rq, "images"), { calls: 2, input: 50, output: 4000 });
  });

  test("the local fallback debits the usage above an estimate", async (t) => {
    const limits = { output: daily("output", 1000) };
    const { rq } = connect(t, NOWHERE, { retryTimeoutMs: 100, onUnavailable: { local: 1, limits } });
    const provider = await account("local", { output: 450 });
    await openai(rq.fetch("local"), provider.url).chat.completions.create(chat);
    await setImmediate();
    assert.equal(await rq.tryAcquire("local", { load: { output: 551 } }), null);
    await rq.acquire("local", { load: { output: 550 }, timeoutMs: 0 }, () => {});
  });

  test("the end of a body waits for the release, so the process may exit at once", async (t) => {
    const { rq } = await setUp(t, "exit");
    const program = `const [index, url, target, body] = process.argv.slice(1);
      const { RateQueue } = await import(index);
      await (await new RateQueue({ url }).fetch("exit")(target, { method: "POST", body })).json();
      process.exit(0);`;
    const target = `${(await account("exit")).url}/v1/chat/completions`;
    const index = new URL("../src/index.js", import.meta.url).href;
    await promisify(execFile)(process.execPath, [
      "--input-type=module",
      "-e",
      program,
      index,
      url,
      target,
      JSON.stringify(chat),
    ]);
    const { held, limits } = await rq.resources.stats("exit");
    assert.deepEqual([held, limits.output?.used], [0, 20]);
  });

  test("close sends the usage of a response that has just ended", async (t) => {
    const { rq } = await setUp(t, "closing");
    const other = connect(t, url).rq;
    await openai(other.fetch("closing"), (await account("closing")).url).chat.completions.create(chat);
    await other.close();
    assert.deepEqual(await usedWhenIdle(rq, "closing"), { calls: 1, input: 10, output: 20 });
  });
});

test("a token that is rejected after a wait is fetched again", async (t) => {
  const { rq } = await setUp(t, "token");
  const provider = await account("token", { script: [{ status: 401 }, { status: 401 }] });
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
  const { rq } = await setUp(t, "bedrock", { limits: { units: daily("load") } });
  const reply = { status: 200, body: { usage: { inputTokens: 10, outputTokens: 20 } } };
  const base = (await account("bedrock", { script: [reply, reply] })).url;
  await (await rq.fetch("bedrock")(`${base}/model/m/converse`, post(chat))).json();
  assert.deepEqual(await usedWhenIdle(rq, "bedrock"), { units: 1 });
  using _ = rq.install({ [`${base}/model`]: "bedrock" });
  await (await fetch(`${base}/model/m/converse`, post(chat))).json();
  assert.deepEqual(await usedWhenIdle(rq, "bedrock"), { units: 31 });
});

describe("models", { concurrency: 4 }, () => {
  const audio = "RIFF".repeat(100_000);

  test("the model of a form is found in every kind of body, which arrives intact", async (t) => {
    const { rq } = await setUp(t, "form/whisper");
    const bodies: string[] = [];
    const base = await serve(t, async (request, response) => {
      bodies.push(await readText(request));
      response.writeHead(200, JSON_TYPE).end("{}");
    });
    const fetch = rq.fetch("form/{model}", { provider: "openai" });
    const { transcriptions } = openai(fetch, base).audio;
    await transcriptions.create({ file: new File([audio], "a.wav"), model: "whisper" });
    await transcriptions.create({
      file: toStreamingFile(new Blob([audio]).stream(), "a.wav"),
      model: "whisper",
    });

    const form = new FormData();
    form.set("file", new File([audio], "a.wav"));
    form.set("model", "whisper");
    const target = `${base}/v1/audio/transcriptions`;
    await fetch(new Request(target, { method: "POST", body: form }));
    const encoded = new Response(form);
    const bytes = Buffer.from(await encoded.arrayBuffer());
    const split = bytes.lastIndexOf("whisper") + 3;
    for (const body of [bytes, Readable.from([bytes.subarray(0, split), bytes.subarray(split)])]) {
      await fetch(target, { method: "POST", headers: encoded.headers, body, duplex: "half" } as RequestInit);
    }
    assert.equal((await usedWhenIdle(rq, "form/whisper")).calls, 5);
    assert.deepEqual(
      bodies.map((body) => body.includes(audio) && body.includes("whisper")),
      Array(5).fill(true),
    );
  });

  test("a model needs a resource, wherever the request names it", async (t) => {
    const { rq } = await setUp(t, "named/known");
    const base = await serve(t, (_, response) => response.writeHead(200, JSON_TYPE).end("{}"));
    const fetch = rq.fetch("named/{model}");
    for (const [model, status] of Object.entries({ missing: 500, "no such name": 400 })) {
      const file = new File(["x"], "a.wav");
      await assert.rejects(openai(fetch, base).audio.transcriptions.create({ file, model }), { status });
    }
    const status = async (path: string, model: string) =>
      (await fetch(base + path, post({ ...chat, model }))).status;
    assert.equal(await status("/models/chat/completions", "known"), 200);
    assert.equal(await status("/models/chat/completions", "missing"), 500);
    assert.equal(await status("/v1/chat/completions", "missing"), 500);
    assert.equal((await usedWhenIdle(rq, "named/known")).calls, 1);
  });

  test("a model outside the scope of a valid key fails", async (t) => {
    const node = await startNode("--auth=on");
    const admin = await until(() => /rq_\w+_[\w-]+(?=\s)/.exec(node.output())?.[0]);
    const created = await fetch(`${node.url}/v1/keys`, {
      ...post({ name: "chat", scopes: [{ action: "acquire", resources: ["scoped/chat"] }] }),
      headers: { ...JSON_TYPE, authorization: `Bearer ${admin}` },
    });
    const { key } = (await created.json()) as { key: string };
    const base = await serve(t, (_, response) => response.writeHead(200, JSON_TYPE).end("{}"));
    const status = async (apiKey: string, path: string) =>
      (await connect(t, node.url, { apiKey }).rq.fetch("scoped/{model}")(base + path, post(chat))).status;
    assert.equal(await status(key, "/models/chat/completions"), 500);
    assert.equal(await status(key, "/v1/chat/completions"), 500);
    assert.equal(await status("rq_wrong", "/models/chat/completions"), 500);
  });
});

describe("rejections and headers", { concurrency: 4 }, () => {
  test("a 429 that no rule knows pauses the resource", async (t) => {
    const { rq } = await setUp(t, "nginx");
    const provider = await account("nginx", {
      script: [{ status: 429, body: "<html>Too Many Requests</html>" }],
    });
    await assert.rejects(openai(rq.fetch("nginx"), provider.url).chat.completions.create(chat), {
      status: 429,
    });
    await usedWhenIdle(rq, "nginx");
    assert.equal((await rq.resources.stats("nginx")).paused?.cause, "throttled");
  });

  test("a rate limit inside a stream pauses the resource, and uses no tokens", async (t) => {
    const { rq } = await setUp(t, "in-stream");
    const failed = {
      type: "response.failed",
      response: { error: { code: "rate_limit_exceeded", message: "" } },
    };
    const base = await serve(t, (_, response) => {
      response.writeHead(200, { ...STREAM, "retry-after": "30" }).end(event(failed));
    });
    const { responses } = openai(rq.fetch("in-stream"), base);
    for await (const _ of await responses.create({ model: "m", input: "Hello", stream: true }));
    assert.deepEqual(await usedWhenIdle(rq, "in-stream"), { calls: 1, input: 0, output: 0 });
    assert.equal((await rq.resources.stats("in-stream")).paused?.cause, "throttled");
  });

  test("a GitHub search affects only a resource for searches", async (t) => {
    const calls = (quota: number, window_ms: number): Resource => ({
      limits: { calls: { kind: "rate", quota, window_ms } },
    });
    const { rq } = await setUp(t, "github", calls(5000, 3_600_000));
    await rq.resources.put("github/search", calls(100, 60_000));
    const provider = await account("github", { github: true });
    const remaining = [];
    for (const name of ["github", "github/search"]) {
      await (await rq.fetch(name, { provider: "github" })(`${provider.url}/search/issues`)).text();
      await usedWhenIdle(rq, name);
      remaining.push((await rq.resources.stats(name)).limits.calls?.remaining);
    }
    assert.deepEqual(remaining, [4999, 28]);
  });

  test("absurd headers neither fail a request nor close the resource", async (t) => {
    const { rq } = await setUp(t, "absurd", presets.openai({ rpm: 6000, tpm: 900_000 }));
    const values = ["", "NaN", "1e9", "0x10", "9".repeat(400), "1, 2", "-1", "1.5"];
    const script = values.map((value) => {
      const names = ["remaining", "limit", "reset"].flatMap((part) => [`${part}-requests`, `${part}-tokens`]);
      const headers = Object.fromEntries(names.map((name) => [`x-ratelimit-${name}`, value]));
      return {
        status: 200,
        headers: { ...headers, "retry-after": "60" },
        body: { usage: { total_tokens: value } },
      };
    });
    const client = openai(rq.fetch("absurd", { timeoutMs: 0 }), (await account("absurd", { script })).url);
    for (const _ of script) await client.chat.completions.create(chat);
    await usedWhenIdle(rq, "absurd");
    assert.ok(Number((await rq.resources.stats("absurd")).limits.tpm?.remaining) > 30_000);
  });

  test("a 429 still pauses if its headers name a limit that was removed", async (t) => {
    const rpm: Limit = { kind: "rate", quota: 100, window_ms: 60_000, cost: "one" };
    const { rq, warnings } = await setUp(t, "renamed", { limits: { old: rpm } });
    await connect(t, url).rq.resources.put("renamed", { limits: { new: rpm } });
    const headers = { "x-ratelimit-remaining-requests": "7", "retry-after": "30" };
    const provider = await account("renamed", { script: [429, 200].map((status) => ({ status, headers })) });
    const send = () => rq.fetch("renamed")(`${provider.url}/v1/chat/completions`, post(chat));
    await send();
    await usedWhenIdle(rq, "renamed");
    assert.equal((await rq.resources.stats("renamed")).paused?.cause, "throttled");
    assert.match(warnings.join(), /rejected the feedback/);

    await connect(t, url).rq.resources.resume("renamed");
    await send();
    await until(async () => (await rq.resources.stats("renamed")).limits.new?.remaining === 7);
  });
});
