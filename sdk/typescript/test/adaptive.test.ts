/** Adaptive resources and presets without quotas, against a real node. */

import "./clock.js";
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import OpenAI from "openai-current";
import { type Limit, presets, type RateQueue, type TryAcquireOptions } from "../src/index.js";
import { connect, kill, serve, startNode, startProvider, TOKENS, usedWhenIdle } from "./harness.js";
import { apiKey, chat, SDKS, text } from "./sdks.js";

const [{ url }, account] = await Promise.all([startNode(), startProvider()]);
const load = { input: 1, output: 1 };

/** Counts the leases that are granted without waiting, up to 100. */
async function granted(rq: RateQueue, resource: string, options: TryAcquireOptions): Promise<number> {
  let count = 0;
  for (; count < 100; count++) {
    await using lease = await rq.tryAcquire(resource, options);
    if (!lease) break;
  }
  return count;
}

describe("adaptive resources", { concurrency: 4 }, () => {
  test("the pace follows an observed limit, and resume resets it", async (t) => {
    const { rq, warnings } = connect(t, url);
    assert.equal((await rq.resources.put("paced", presets.openai({ rpm: 1000 }))).feedback?.adaptive, true);
    const lease = await rq.acquire("paced");
    await lease.release({ observed: { rpm: { remaining: 99, limit: 100 } } });
    const { rpm } = (await rq.resources.stats("paced")).limits;
    assert.deepEqual([rpm?.pace, rpm?.pace_cause, rpm?.provider_limit], [100, "provider_limit", 100]);
    await rq.resources.resume("paced");
    assert.equal((await rq.resources.stats("paced")).limits.rpm?.pace, undefined);
    assert.deepEqual(warnings, []);
  });

  test("a debit ends after reset_ms", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("reset", TOKENS);
    const lease = await rq.acquire("reset", { load });
    await lease.release({ observed: { input: { remaining: 0, reset_ms: 2000 } } });
    assert.equal(await rq.tryAcquire("reset", { load }), null);
    await rq.acquire("reset", { load, timeoutMs: 20_000 }, () => {});
  });

  test("an invalid limit or reset_ms is dropped with a warning", async (t) => {
    const { rq, warnings } = connect(t, url);
    await rq.resources.put("invalid", TOKENS);
    const lease = await rq.acquire("invalid", { load });
    await lease.release({ observed: { rpm: { remaining: 3, limit: 0, reset_ms: Number.NaN } } });
    assert.equal((await rq.resources.stats("invalid")).limits.rpm?.remaining, 3);
    assert.match(warnings.join(), /observed\.rpm\.limit.*observed\.rpm\.reset_ms/);
  });

  test("the local fallback shares the learned pace of an open quota, never the quota itself", async (t) => {
    const node = await startNode();
    const [admin, reader] = [connect(t, node.url).rq, connect(t, node.url).rq];
    for (const name of ["learned", "unread", "given"]) await admin.resources.put(name, presets.openai());
    const lease = await admin.acquire("learned", { load });
    await lease.release({ observed: { rpm: { remaining: 39, limit: 40 } } });

    const options = { load, onUnavailable: { local: 0.5 } };
    await reader.acquire("learned", options, () => {});
    // The client reads the definition and the stats in the background.
    await sleep(2000);
    await kill(node.child);

    assert.equal(await granted(reader, "learned", options), 20);
    await assert.rejects(admin.tryAcquire("unread", options), /no limits are known/);
    const limits: Record<string, Limit> = { rpm: { kind: "rate", quota: 6, window_ms: 60_000, cost: "one" } };
    assert.equal(await granted(admin, "given", { load, onUnavailable: { local: 0.5, limits } }), 3);
  });
});

describe("presets with fetch", { concurrency: 4 }, () => {
  for (const [sdk, generate] of Object.entries(SDKS)) {
    test(`${sdk}: a template without numbers learns the quotas from one response`, async (t) => {
      const { rq, warnings } = connect(t, url);
      const isAnthropic = sdk.includes("anthropic");
      await rq.templates.put(sdk, {
        match: `${sdk}/*`,
        ...(isAnthropic ? presets.anthropic() : presets.openai()),
      });
      const tokens = isAnthropic ? { input: 70_000, output: 30_000 } : { tokens: 70_000 };
      const provider = await account(sdk, { limits: { requests: 700, ...tokens } });
      assert.equal(await generate(rq.fetch(`${sdk}/{model}`), provider.url, true, 64_000), text);
      await usedWhenIdle(rq, `${sdk}/m`);
      const { limits } = await rq.resources.stats(`${sdk}/m`);
      assert.deepEqual(
        Object.fromEntries(Object.entries(limits).map(([name, { pace }]) => [name, pace])),
        isAnthropic
          ? { rpm: 700, itpm: 70_000, otpm: 30_000 }
          : { rpm: 700, tpm: 70_000, rpd: undefined, tpd: undefined },
      );
      assert.deepEqual(warnings, []);
    });
  }

  test("twenty agents with a large max_tokens all run at once", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("agents", presets.anthropic({ rpm: 1000, itpm: 500_000, otpm: 30_000 }));
    const provider = await account("agents", { latency_s: 1 });
    const fetch = rq.fetch("agents", { timeoutMs: 0 });
    const texts = Array.from({ length: 20 }, () => SDKS.anthropic?.(fetch, provider.url, true, 128_000));
    assert.deepEqual(await Promise.all(texts), Array(20).fill(text));
  });

  test("a resource that mirrors OpenAI keeps the charge on arrival, and a compatible server's does not", async (t) => {
    const { rq } = connect(t, url);
    const used = [];
    for (const [name, identity] of Object.entries({
      real: { "openai-processing-ms": "5" },
      compatible: {},
    })) {
      await rq.resources.put(name, presets.openai({ tpm: 90_000 }));
      const base = await serve(t, (_, response) => {
        const body = JSON.stringify({ usage: { prompt_tokens: 12, completion_tokens: 20 } });
        response.writeHead(200, { "content-type": "application/json", ...identity }).end(body);
      });
      await new OpenAI({ apiKey, baseURL: `${base}/v1`, fetch: rq.fetch(name) }).chat.completions.create(
        chat,
      );
      used.push((await usedWhenIdle(rq, name)).tpm);
    }
    assert.deepEqual(used, [10, 32]);
  });

  test("a burst against a quota ten times too high is held back once the headers are known", async (t) => {
    const { rq } = connect(t, url);
    await rq.resources.put("high", presets.openai({ rpm: 200 }));
    const provider = await account("high", { limits: { requests: 20 } });
    const fetch = rq.fetch("high", { timeoutMs: 0 });
    const send = async () => {
      const response = await fetch(`${provider.url}/v1/chat/completions`, {
        method: "POST",
        body: JSON.stringify(chat),
      });
      await response.text();
      return response.headers.get("ratequeue-error") ?? response.status;
    };
    assert.equal(await send(), 200);
    await usedWhenIdle(rq, "high");
    const results = await Promise.all(Array.from({ length: 40 }, send));
    assert.deepEqual(new Set(results), new Set([200, "limit-exceeded"]));
    assert.ok(results.filter((each) => each === 200).length >= 15, results.join());
  });
});
