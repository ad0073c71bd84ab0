/** Runs one program with and without `install`. The provider and the program must see no difference. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import type { ServerResponse } from "node:http";
import { text as readText } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { gzipSync } from "node:zlib";
import type { Setup } from "./differential-program.js";
import { connect, serve, startNode, startProvider, until, usedWhenIdle } from "./harness.js";

const [node, account] = await Promise.all([startNode(), startProvider()]);
const PROGRAM = fileURLToPath(new URL("differential-program.js", import.meta.url));
export const NEWEST_SDKS = new URL("sdks.js", import.meta.url).href;
/** Longer than the wait after which credentials count as old. */
const WAIT_MS = 1200;
const limits = {
  slots: { kind: "concurrency", quota: 4, cost: "one" },
  calls: { kind: "rate", quota: 1000, window_ms: 86_400_000, cost: "one" },
};

const RESPONSES: Record<string, (response: ServerResponse) => unknown> = {
  plain: (response) => response.writeHead(201, "Made", { "set-cookie": ["a=1", "b=2"] }).end("text"),
  empty: (response) => response.writeHead(204).end(),
  gzip: (response) => response.writeHead(200, { "content-encoding": "gzip" }).end(gzipSync("text")),
  large: (response) => response.end(Array.from({ length: 200_000 }, (_, n) => n).join()),
  redirect: (response) => response.writeHead(307, { location: "plain" }).end(),
  error: (response) => response.writeHead(400).end('{"type":"error","error":{"type":"t","message":"no"}}'),
  open: (response) => response.write("text"),
  cut: (response) => response.write("text", () => response.socket?.end()),
  reset: (response) => response.socket?.end(),
};

/** Returns a provider that records its requests by path. The SDKs get the responses of the mock provider. */
async function recorder(t: TestContext) {
  const mock = await account("differential", {
    limits: { requests: 100_000, tokens: 1e9, input: 1e9, output: 1e9 },
  });
  const requests = new Map<string, string[]>();
  const url = await serve(t, async (request, response) => {
    const { method, url: path = "", rawHeaders, headers } = request;
    const body = await readText(request);
    const boundary = headers["content-type"]?.split("boundary=")[1] ?? "BOUNDARY";
    const record = JSON.stringify({ method, rawHeaders, body }).replaceAll(boundary, "BOUNDARY");
    requests.set(path, [...(requests.get(path) ?? []), record]);

    const [, , step = "", ...rest] = path.split(/[/?]/);
    response.sendDate = false;
    if (!step.startsWith("sdk")) return void (RESPONSES[rest[0] ?? ""] ?? RESPONSES.empty)?.(response);
    const reply = await fetch(`${mock.url}/${rest.join("/")}`, { method: "POST", body });
    response
      .writeHead(reply.status, { "content-type": reply.headers.get("content-type") ?? "" })
      .end(await reply.text());
  });
  return { url, requests };
}

/**
 * An earlier client gets a compressed response decoded, and without the header. And in Node.js 20, a read hangs
 * after the abort of any complete response whose end has arrived later than its head.
 */
function comparable({ gzip, "abort-complete": _, ...others }: Record<string, unknown>): object {
  const response = gzip as { headers: string[][] };
  const headers = response.headers.filter(([name]) => name !== "content-encoding");
  return { ...others, gzip: { ...response, headers } };
}

let runs = 0;

/** Compares each order of hooks, with and without a wait, to the same hooks without `install`. */
export async function compare(t: TestContext, sdks: string, other?: string): Promise<void> {
  const { rq } = connect(t, node.url);
  const provider = await recorder(t);
  const run = async (hooks: string[], waits = false) => {
    const resource = `run-${runs++}`;
    await rq.resources.put(resource, { limits: waits ? limits : { calls: limits.calls } });
    if (waits) await rq.resources.pause(resource);
    const resume = async () => {
      await until(async () => (await rq.resources.stats(resource)).queue_depth > 0);
      await sleep(WAIT_MS);
      await rq.resources.resume(resource);
    };
    provider.requests.clear();
    const setup: Setup = { node: node.url, provider: provider.url, resource, hooks, sdks };
    // An empty environment has no credentials, proxies or exporters.
    const program = promisify(execFile)(process.execPath, [PROGRAM, JSON.stringify(setup)], {
      env: {},
      timeout: 60_000,
    });
    const [{ stdout }] = await Promise.all([program, waits && resume()]);
    const results: Record<string, unknown> = JSON.parse(stdout);
    return {
      results,
      requests: Object.fromEntries(provider.requests),
      leases: (await usedWhenIdle(rq, resource)).calls,
    };
  };

  const expected = await run(other ? [other] : []);
  for (const [step, result] of Object.entries(expected.results)) {
    assert.notEqual(result, "never settled", step);
    if (step.startsWith("sdk")) assert.equal(result, "abc ".repeat(20), step);
  }
  assert.equal(JSON.stringify(expected.requests).includes("traceparent"), other === "opentelemetry");
  const orders = ["install", "earlier"].flatMap((own) =>
    other
      ? [
          [other, own],
          [own, other],
        ]
      : [[own]],
  );
  for (const hooks of orders) {
    for (const waits of [false, true]) {
      await t.test(`${hooks.join(", then ")}, ${waits ? "after" : "without"} a wait`, async () => {
        const { results, requests, leases } = await run(hooks, waits);
        const isEarlier = hooks.includes("earlier");
        const [seen, wanted] = [results, expected.results].map((each) =>
          isEarlier ? comparable(each) : each,
        );
        assert.deepEqual({ results: seen, requests }, { results: wanted, requests: expected.requests });
        const arrived = Object.entries(requests).flatMap(([path, all]) =>
          path.startsWith("/limited") ? all : [],
        );
        // `unlimited` and `abort-before` take no lease. Below `fetch`, each request to the provider takes one.
        assert.equal(leases, isEarlier ? arrived.length : Object.keys(results).length - 2);
      });
    }
  }
}
