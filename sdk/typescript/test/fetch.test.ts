/** `rq.fetch` with the real SDK packages, a real node and the mock provider. */

import "./clock.js";
import assert from "node:assert/strict";
import type { ServerResponse } from "node:http";
import { describe, type TestContext, test } from "node:test";
import OpenAI from "openai-current";
import { presets, type Resource, Unavailable } from "../src/index.js";
import {
  connect,
  NOWHERE,
  ONE_SLOT,
  serve,
  startNode,
  startProvider,
  TOKENS,
  until,
  usedWhenIdle,
} from "./harness.js";
import { apiKey, chat, SDKS, text } from "./sdks.js";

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

  test("requests that generate nothing cost no tokens, and need no model", async (t) => {
    const { rq, provider } = await setUp(t, "list", {}, COUNTED);
    const client = (name: string) =>
      new OpenAI({ apiKey, baseURL: `${provider.url}/v1`, fetch: rq.fetch(name) });
    await client("list").models.list();
    await client("list").files.create({ file: new File(["x"], "x.txt"), purpose: "batch" });
    await client("missing/{model}").models.list();
    assert.deepEqual(await usedWhenIdle(rq, "list"), { rpm: 2, input: 0, output: 0 });
  });

  test("the output average follows the responses", async (t) => {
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

  test("a stream is unbuffered, and its lease ends on cancel, abort or failure", async (t) => {
    const { rq } = await setUp(t, "stream", {}, ONE_SLOT);
    let upstream: ServerResponse | undefined;
    const target = await serve(t, (_, response) => {
      upstream = response;
      response.write("first");
    });

    for (const end of ["cancel", "abort", "failure"]) {
      const cancel = new AbortController();
      const reader = (await rq.fetch("stream")(target, { signal: cancel.signal })).body?.getReader();
      assert.equal(new TextDecoder().decode((await reader?.read())?.value), "first");
      assert.equal((await rq.resources.stats("stream")).held, 1);
      if (end === "cancel") await reader?.cancel();
      else if (end === "abort") cancel.abort();
      else upstream?.destroy();
      if (end !== "cancel") await assert.rejects(async () => reader?.read());
      await usedWhenIdle(rq, "stream");
    }
    await assert.rejects(rq.fetch("stream")(NOWHERE), TypeError);
    await usedWhenIdle(rq, "stream");
  });

  test("an unknown response shape keeps the charge and warns once", async (t) => {
    const script = [1, 2].map(() => ({ status: 200, body: "<html>" }));
    const { rq, provider, warnings } = await setUp(t, "shape", { script }, COUNTED);
    for (const _ of script) {
      const init = { method: "POST", body: JSON.stringify(chat) };
      assert.equal(
        await (await rq.fetch("shape")(`${provider.url}/v1/chat/completions`, init)).text(),
        "<html>",
      );
    }
    assert.deepEqual(await usedWhenIdle(rq, "shape"), { rpm: 2, input: 20, output: 400 });
    assert.equal(warnings.length, 1);
  });
});

describe("feedback", { concurrency: 4 }, () => {
  const post = { method: "POST", body: JSON.stringify(chat) };

  test("only a retryable 429 pauses the resource, before the SDK sees it", async (t) => {
    const rejection = (code: string, message = "") => ({
      status: 429,
      headers: { "retry-after": "30" },
      body: { error: { code, message } },
    });
    const script = [
      rejection("insufficient_quota"),
      rejection("rate_limit_exceeded", "Request too large"),
      rejection("rate_limit_exceeded"),
    ];
    const { rq, provider } = await setUp(
      t,
      "throttled",
      { script },
      presets.openai({ rpm: 6000, tpm: 900_000 }),
    );
    const causes: unknown[] = [];
    for (const _ of script) {
      assert.equal((await rq.fetch("throttled")(`${provider.url}/v1/chat/completions`, post)).status, 429);
      await usedWhenIdle(rq, "throttled");
      causes.push((await rq.resources.get("throttled")).paused?.cause);
    }
    assert.deepEqual(causes, [undefined, undefined, "throttled"]);
  });

  test("rate-limit headers are reported while the stream is open", async (t) => {
    const { rq, provider } = await setUp(t, "observed", { limits: { requests: 8 }, latency_s: 60 });
    const init = { method: "POST", body: JSON.stringify({ ...chat, stream: true }) };
    const response = await rq.fetch("observed")(`${provider.url}/v1/chat/completions`, init);
    await until(async () => (await rq.resources.stats("observed")).limits.rpm?.remaining === 7);
    await response.body?.cancel();
  });

  test("pause, resume and explicit feedback", async (t) => {
    const { rq } = await setUp(t, "paused");
    const load = { input: 1 };
    assert.equal((await rq.resources.pause("paused", { reason: "upgrade" })).paused?.reason, "upgrade");
    assert.equal(await rq.tryAcquire("paused", { load }), null);
    assert.equal((await rq.resources.resume("paused")).paused, undefined);

    const lease = await rq.acquire("paused", { load });
    await lease.feedback({ observed: { rpm: { remaining: 3 } } });
    await lease.release({ outcome: "throttled", retryAfterMs: 30_000 });
    const { limits, paused } = await rq.resources.stats("paused");
    assert.deepEqual([limits.rpm?.remaining, paused?.cause], [3, "throttled"]);
  });

  test("rejected feedback still releases with the usage, and server warnings appear once", async (t) => {
    const { rq, warnings } = await setUp(t, "rejected");
    const lease = await rq.acquire("rejected", { load: { input: 100 } });
    lease.report({ input: 40 });
    await lease.release({ observed: { missing: { remaining: 1 } } });
    assert.equal((await usedWhenIdle(rq, "rejected")).input, 40);
    for (const _ of [1, 2]) {
      await rq.acquire("rejected", { load: { input: 1 } }, (held) => held.report({ typo: 1 }));
    }
    assert.equal(warnings.length, 2, warnings.join("\n"));
  });
});
