/** Runs `sdk/conformance/wire.json` through `rq.fetch`, over the global `fetch` and over `node-fetch`. */

import "./clock.js";
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { Readable } from "node:stream";
import { test } from "node:test";
import * as zlib from "node:zlib";
import nodeFetch from "node-fetch";
import type { Fetch, FetchOptions, Resource } from "../src/index.js";
import { BODY } from "../src/pass-through.js";
import { conformance, connect, kill, startNode, startProvider, usedWhenIdle } from "./harness.js";

interface Expected {
  results: (number | string)[];
  sent: number;
  charged?: Record<string, number>;
  stream_options?: object;
  text?: string;
  warns?: string;
}

interface Case {
  name: string;
  method: string;
  path: string;
  headers: Record<string, string>;
  body: { text?: string; base64?: string } | null;
  streamed?: boolean;
  provider?: FetchOptions["provider"];
  script?: object[];
  refused?: boolean;
  read?: "close" | "abandon";
  times?: number;
  outage?: "deny" | "allow" | number;
  limits?: Resource["limits"];
  prices?: Record<string, number>;
  feedback?: Resource["feedback"];
  fixed_name?: boolean;
  expect: Expected;
  differs?: Record<string, { expect: Expected }>;
}

const suite = conformance<Resource & { defaults: Partial<Case>; cases: Case[] }>("wire.json");
const [shared, account] = await Promise.all([startNode(), startProvider()]);
const TRAITS = ["fetch", ...("zstdDecompressSync" in zlib ? [] : ["no-zstd"])];
const ERRORS: Record<number, string> = { 429: "blocked", 500: "not-found", 503: "unavailable" };
/** A closed port that `fetch` allows. */
const REFUSED = "http://127.0.0.1:2";
/** Keeps unread responses alive. A collected one would release its lease before the idle timer warns. */
const abandoned: Response[] = [];

function contentOf({ body }: Case) {
  return body && (body.base64 ? Buffer.from(body.base64, "base64") : Buffer.from(body.text ?? ""));
}

/** Adds the body that the application reads to `texts`. */
async function send(fetch: Fetch, upstream: string, each: Case, texts: string[]): Promise<number | string> {
  const { method, headers, streamed, read } = each;
  const content = contentOf(each);
  const body = content && (streamed ? Readable.from([content]) : (each.body?.text ?? content));
  try {
    const response = await fetch(upstream + each.path, {
      method,
      headers,
      body,
      duplex: "half",
    } as RequestInit);
    if (response.headers.has("ratequeue-error"))
      return (
        ERRORS[response.status] ??
        (/\bprovider\b/.test(await response.text()) ? "needs-provider" : response.status)
      );
    const stream: unknown = response.body;
    if (read === undefined) texts.push(await response.text());
    else if (read === "close")
      await (stream instanceof Readable ? stream.destroy() : response.body?.cancel());
    else abandoned.push(response);
    return response.status;
  } catch {
    return "failed";
  }
}

for (const [library, inner] of Object.entries({ fetch, "node-fetch": nodeFetch as unknown as Fetch })) {
  for (const [n, given] of suite.cases.entries()) {
    test(`${library}: ${given.name}`, async (t) => {
      const each: Case = { ...suite.defaults, ...given };
      const { expect } = TRAITS.map((trait) => each.differs?.[trait]).find(Boolean) ?? each;
      const { idleMs } = BODY;
      if (each.read === "abandon") BODY.idleMs = 200;
      t.after(() => Object.assign(BODY, { idleMs }));

      const { outage, script = [], limits = suite.limits, prices, feedback } = each;
      const node = outage ? await startNode() : shared;
      const onUnavailable = typeof outage === "number" ? { local: outage } : outage;
      const { rq, warnings } = connect(t, node.url, { onUnavailable });
      const name = `${library}-${n}`;
      await rq.resources.put(`${name}/m`, {
        limits,
        ...(prices && { prices }),
        ...(feedback && { feedback }),
      });
      const provider = await account(name, { script });
      if (outage) await kill(node.child);

      const options = {
        fetch: inner,
        provider: each.provider,
        timeoutMs: 0,
        retryTimeoutMs: outage ? 200 : undefined,
      };
      const limited = rq.fetch(`${name}/${each.fixed_name ? "m" : "{model}"}`, options);
      const results = [];
      const texts: string[] = [];
      while (results.length < (each.times ?? 1))
        results.push(await send(limited, each.refused ? REFUSED : provider.url, each, texts));
      assert.deepEqual(results, expect.results);
      if (expect.charged) assert.deepEqual(await usedWhenIdle(rq, `${name}/m`), expect.charged);

      const { requests, last } = await provider.counts();
      assert.equal(requests, expect.sent);
      if (expect.text !== undefined) assert.equal(texts.at(-1), expect.text);
      const { stream_options } = expect;
      if (stream_options)
        assert.deepEqual(JSON.parse(last.body), { ...JSON.parse(String(contentOf(each))), stream_options });
      else if (requests)
        assert.equal(
          last.sha256,
          createHash("sha256")
            .update(contentOf(each) ?? "")
            .digest("hex"),
        );
      const expected = warnings.map((warning) => warning.includes(expect.warns ?? "?"));
      assert.deepEqual(expected, expect.warns ? [true] : [], warnings.join("\n"));
    });
  }
}
