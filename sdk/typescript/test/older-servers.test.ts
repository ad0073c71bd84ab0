/** Presets and observations against clusters without adaptive resources. */

import assert from "node:assert/strict";
import process from "node:process";
import { text } from "node:stream/consumers";
import { describe, type TestContext, test } from "node:test";
import OpenAI from "openai-current";
import { Conflict, presets } from "../src/index.js";
import {
  connect,
  serve,
  startCluster,
  startNodeOf,
  startProvider,
  TOKENS,
  until,
  usedWhenIdle,
} from "./harness.js";

/** The binary of release 0.2.0. Without it, the gateway rejects new fields as that release does. */
const RELEASED = process.env.RATEQUEUE_RELEASED_BIN;
const NEW_FIELD = /"(preset_burst|adaptive|usage_days|limit|reset_ms)":/;

const [[held], released, account] = await Promise.all([
  startCluster({ eu: [1] }, ["--feature-level-max", "4"]),
  RELEASED ? startNodeOf(RELEASED) : undefined,
  startProvider(),
]);
assert.ok(held);
const levelFour = held.url;

/** Connects to a 0.2.0 server through a gateway that records the requests with new fields. */
async function connectReleased(t: TestContext) {
  const rejected: string[] = [];
  const url = await serve(t, async (request, response) => {
    const body = await text(request);
    const field = NEW_FIELD.exec(body)?.[1];
    if (field) rejected.push(body);
    if (field && !released) {
      const problem = { code: "bad-request", detail: `unknown field \`${field}\`` };
      return void response.writeHead(400).end(JSON.stringify(problem));
    }
    const headers = Object.entries(request.headers).filter(([name]) => /^(content-type|if-|idem)/.test(name));
    const reply = await fetch(`${released?.url ?? levelFour}${request.url}`, {
      method: request.method ?? "GET",
      headers: headers as [string, string][],
      body: body || null,
    });
    response.writeHead(reply.status).end(await reply.text());
  });
  return { ...connect(t, url), rejected };
}

const SERVERS = { released: connectReleased, level4: async (t: TestContext) => connect(t, levelFour) };

describe("older servers", { concurrency: 4 }, () => {
  for (const [server, connectTo] of Object.entries(SERVERS)) {
    test(`${server}: a preset falls back to its 0.2.0 form, and keeps its additions`, async (t) => {
      const { rq, warnings } = await connectTo(t);
      const name = `${server}-preset`;
      const resource = { ...presets.gemini({ rpm: 600, tpm: 100_000 }), lanes: { batch: { weight: 2 } } };
      const began = Date.now();
      const { limits, feedback, lanes } = await rq.resources.put(name, resource, { createOnly: true });
      assert.ok(Date.now() - began < 15_000, "the put does not wait out the client's patience");
      assert.deepEqual([limits.rpm?.burst, limits.tpm?.burst, lanes?.batch?.weight], [10, 4000, 2]);
      assert.deepEqual(feedback, { max_pause_ms: 60_000, headroom_percent: 0 });
      await assert.rejects(rq.resources.put(name, resource, { createOnly: true }), Conflict);
      assert.equal(warnings.filter((each) => /0\.2\.0 form/.test(each)).length, 1, warnings.join("\n"));
    });

    test(`${server}: a preset with other feedback loses only its daily usage`, async (t) => {
      const { rq } = await connectTo(t);
      const edited = { ...presets.openai({ rpm: 600 }), feedback: { max_pause_ms: 5 } };
      const { feedback, usage_days } = await rq.resources.put(`${server}-edited`, edited);
      assert.deepEqual([feedback?.max_pause_ms, usage_days ?? 0], [5, 0]);
    });

    test(`${server}: the limits of a preset can be put and patched`, async (t) => {
      const { rq } = await connectTo(t);
      const name = `${server}-limits`;
      const algorithm = server === "released" ? "token_bucket" : "sliding_window";
      const put = await rq.resources.put(name, { limits: presets.openai({ rpm: 60, tpm: 900 }).limits });
      assert.equal(put.limits.rpm?.algorithm, algorithm);
      const patch = { limits: { ...presets.openai({ rpm: 90 }).limits, tpm: null } };
      const { limits } = await rq.resources.patch(name, patch, { ifVersion: put.version });
      assert.deepEqual([limits.rpm?.algorithm, limits.rpm?.quota, limits.tpm], [algorithm, 90, undefined]);
    });

    test(`${server}: a template falls back, and an SDK works with its instance`, async (t) => {
      const { rq, warnings } = await connectTo(t);
      const template = { match: `${server}/*`, ...presets.openai({ rpm: 6000, rpd: 1000, tpd: 100_000 }) };
      assert.equal((await rq.templates.put(server, template)).limits.rpm?.burst, 100);
      const provider = await account(server, { limits: { requests: 50 } });
      const fetch = rq.fetch(`${server}/{model}`);
      const { chat } = new OpenAI({ apiKey: "test", baseURL: `${provider.url}/v1`, fetch, maxRetries: 0 });
      await chat.completions.create({ model: "m", messages: [{ role: "user", content: "Hello" }] });
      await usedWhenIdle(rq, `${server}/m`);
      const { limits } = await rq.resources.stats(`${server}/m`);
      assert.ok(limits.tpd && limits.tpd.used > 10 && limits.tpd.used < 30, "the usage arrived");
      assert.deepEqual(
        warnings.filter((each) => /cannot|rejected/.test(each)),
        [],
      );
    });

    test(`${server}: a preset without quotas names the version that it needs`, async (t) => {
      const { rq } = await connectTo(t);
      const expected = { name: "ConfigurationError", message: /needs RateQueue 0\.3\.0 at feature level 5/ };
      await Promise.all([
        assert.rejects(rq.resources.put(`${server}-open`, presets.openai()), expected),
        assert.rejects(rq.templates.put(`${server}-open`, { match: "o:*", ...presets.groq() }), expected),
      ]);
    });

    test(`${server}: a release with limit and reset_ms loses nothing else`, async (t) => {
      const { rq, warnings } = await connectTo(t);
      const name = `${server}-release`;
      await rq.resources.put(name, TOKENS);
      const lease = await rq.acquire(name, { load: { input: 100 } });
      lease.report({ input: 40 });
      const observed = { rpm: { remaining: 3, limit: 10, reset_ms: 50_000 } };
      await lease.release({ outcome: "throttled", retryAfterMs: 30_000, observed });
      const { limits, paused, held } = await rq.resources.stats(name);
      assert.deepEqual(
        [limits.input?.used, limits.rpm?.remaining, paused?.cause, held],
        [40, 3, "throttled", 0],
      );
      assert.deepEqual(warnings, []);
    });
  }

  test("another adaptive definition gets the server's rejection", async (t) => {
    const { rq } = await connectReleased(t);
    await assert.rejects(
      rq.resources.put("own", { ...TOKENS, feedback: { adaptive: true } }),
      /unknown field/,
    );
  });
});

test("after a rejection, limit and reset_ms are omitted for ten minutes", async (t) => {
  const { rq, rejected } = await connectReleased(t);
  await rq.resources.put("omitted", TOKENS);
  const report = async (remaining: number) => {
    await using lease = await rq.acquire("omitted", { load: { input: 1 } });
    await lease.feedback({ observed: { rpm: { remaining, reset_ms: 50_000 } } });
    await until(async () => (await rq.resources.stats("omitted")).limits.rpm?.remaining === remaining);
    return rejected.length;
  };
  let skippedMs = 0;
  const real = performance.now.bind(performance);
  t.mock.method(performance, "now", () => real() + skippedMs);
  assert.equal(await report(300), 1);
  skippedMs = 540_000;
  assert.equal(await report(200), 1);
  skippedMs = 600_000;
  assert.equal(await report(100), 2);
});
