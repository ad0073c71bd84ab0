/** The packed tarball in workerd, the runtime of Cloudflare Workers, with a real node that is 20 ms away. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { copyFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { VERSION } from "../../src/data.generated.js";
import type { Resource } from "../../src/index.js";
import {
  connect,
  gateway,
  kill,
  NOWHERE,
  ONE_SLOT,
  PACKAGE,
  scratch,
  start,
  startNode,
  startProvider,
  TOKENS,
  until,
  usedWhenIdle,
} from "../harness.js";

/** The oldest date that the guide allows. */
const COMPATIBILITY_DATE = "2026-06-01";
const here = join(PACKAGE, "test/workerd/");
const load = createRequire(here);

execFileSync("npm", ["pack", "--silent", "--pack-destination", scratch], { cwd: PACKAGE });
writeFileSync(join(scratch, "package.json"), '{ "private": true }');
execFileSync("npm", ["install", "--offline", "--no-audit", `./ratequeue-${VERSION}.tgz`], { cwd: scratch });
copyFileSync(join(here, "worker.mjs"), join(scratch, "worker.mjs"));
load("esbuild").buildSync({
  entryPoints: [join(scratch, "worker.mjs")],
  outfile: join(scratch, "bundle.js"),
  bundle: true,
  format: "esm",
  external: ["node:*"],
});
const [node, provider] = await Promise.all([startNode(), startProvider()]);

/** Starts the Worker, which can reach only this machine. Returns its URL and its output. */
async function startWorker(t: TestContext, variables: Record<string, string>) {
  const bindings = Object.entries(variables).map(([name, text]) => `(name = "${name}", text = "${text}")`);
  const config = `using Workerd = import "/workerd/workerd.capnp";
    const config :Workerd.Config = (
      services = [
        (name = "app", worker = (modules = [(name = "app", esModule = embed "bundle.js")], bindings = [${bindings}],
          compatibilityDate = "${COMPATIBILITY_DATE}", compatibilityFlags = ["nodejs_compat"])),
        (name = "internet", network = (allow = ["127.0.0.1/32"]))],
      sockets = [(name = "http", address = "127.0.0.1:0", http = (), service = "app")]);`;
  const file = join(scratch, "worker.capnp");
  writeFileSync(file, config);
  const { child, output } = start(load("workerd").default, ["serve", file, "--control-fd=1"]);
  t.after(() => kill(child));
  return { url: `http://127.0.0.1:${await until(() => /"port":(\d+)/.exec(output())?.[1])}`, output };
}

/** Creates a resource and a Worker. The Worker's first node is down, and it asks for background releases. */
async function setUp(t: TestContext, resource: string, definition: Resource) {
  const { rq } = connect(t, node.url);
  await rq.resources.put(resource, definition);
  const link = { drops: /^$/ };
  const farUrl = await gateway(t, node.url, (path) => (link.drops.test(path) ? Promise.reject() : sleep(20)));
  const { url, output } = await startWorker(t, {
    RATEQUEUE_URL: `${NOWHERE},${farUrl}`,
    RATEQUEUE_BACKGROUND_RELEASE: "1",
    PROVIDER_URL: (await provider(resource, { token_s: 0.005, limits: { requests: 1e6, tokens: 1e9 } })).url,
  });
  const call = async (action: string, fields: object) => {
    const response = await fetch(`${url}/${action}`, {
      method: "POST",
      body: JSON.stringify(fields),
    });
    assert.equal(response.status, 200, output());
    return response.text();
  };
  const acquire = (options: object = {}) => call("acquire", { resource, ...options });
  return { rq, link, call, acquire, stats: () => rq.resources.stats(resource) };
}

/** Makes 200 requests, and returns their distinct results. */
async function burst(atOnce: number, send: (n: number) => Promise<string>): Promise<Set<string>> {
  const results = new Set<string>();
  let sent = 0;
  const sendInTurn = async () => {
    while (sent < 200) results.add(await send(sent++));
  };
  await Promise.all(Array.from({ length: atOnce }, sendInTurn));
  return results;
}

for (const [grants, quota, atOnce] of [
  ["committed", 1000, 50],
  ["fast", 1000, 50],
  ["committed", 3, 50],
  ["committed", 4, 200],
] as const) {
  test(`200 requests, ${atOnce} at once, for ${quota} ${grants} slots leave no lease`, async (t) => {
    const { acquire, stats } = await setUp(t, `${grants}-${quota}`, {
      grants,
      limits: { slots: { kind: "concurrency", quota } },
    });
    const results = await burst(atOnce, () => acquire());
    assert.deepEqual(results, new Set(["committed", grants]));
    const { held, queue_depth } = await stats();
    assert.deepEqual([held, queue_depth], [0, 0]);
  });
}

test("a provider's responses report their usage, whether returned, streamed or ignored", async (t) => {
  const output = { kind: "rate", quota: 1e6, window_ms: 3_600_000, cost: "output" } as const;
  const { rq, call } = await setUp(t, "chat", { limits: { output } });
  const stream = { stream: true, stream_options: { include_usage: true } };
  const kinds = [{}, stream, { ...stream, isIgnored: true }];
  for (const text of await burst(50, (n) => call("chat", { model: "chat", ...kinds[n % 3] })))
    assert.match(text, /"completion_tokens"|^ignored$/);
  assert.equal((await usedWhenIdle(rq, "chat")).output, 200 * 20);
});

test("a lease is renewed after the request before it has ended", async (t) => {
  const { acquire } = await setUp(t, "renewed", ONE_SLOT);
  await acquire({ workMs: 0 });
  assert.equal(await acquire({ ttlMs: 6000, workMs: 7000 }), "committed");
});

test("a cancelled waiter leaves the queue", async (t) => {
  const { rq, acquire, stats } = await setUp(t, "cancelled", ONE_SLOT);
  await using _held = await rq.acquire("cancelled");
  assert.equal(await acquire({ abortMs: 1000 }), "TimeoutError");
  // The server would drop a silent waiter only after 15 s.
  await sleep(2000);
  assert.equal((await stats()).queue_depth, 0);
});

test("releases are retried after the response", async (t) => {
  const { rq, link, acquire } = await setUp(t, "retried", TOKENS);
  for (const total of [7, 14]) {
    link.drops = /release/;
    assert.equal(await acquire({ load: { input: 100 }, used: { input: 7 } }), "committed");
    link.drops = /^$/;
    assert.equal((await usedWhenIdle(rq, "retried")).input, total);
  }
});

test("the outage mode begins and ends", async (t) => {
  const { link, acquire } = await setUp(t, "outage", TOKENS);
  const send = () => acquire({ load: { input: 1 }, onUnavailable: "allow" });
  link.drops = /./;
  assert.deepEqual(await burst(50, send), new Set(["degraded"]));
  link.drops = /^$/;
  await until(async () => (await send()) === "committed");
});
