/** The bill of a lease that an abort, `close` or the exit of the process ends. */

import "./clock.js";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import OpenAI from "openai-current";
import { connect, startNode, startProvider, until } from "./harness.js";
import { apiKey, chat } from "./sdks.js";
import { CHAT, ONE_CALL, openShop, PRICES, post } from "./shop.js";

const [{ url }, account] = await Promise.all([startNode(), startProvider()]);
/** A request also costs a fee of 1,000 millionths, so `load` costs 2,100. */
const FOUR_SLOTS = {
  limits: { slots: { kind: "concurrency", quota: 4 } },
  prices: { ...PRICES, one: 1e9 },
  budgets: [],
};
const load = { input: 100, output: 100 };

/** Runs a program that has imported `RateQueue`, and returns its standard error. */
async function run(program: string): Promise<string> {
  const index = JSON.stringify(new URL("../src/index.js", import.meta.url).href);
  const args = ["--input-type=module", "--eval", `import { RateQueue } from ${index};\n${program}`];
  return (await promisify(execFile)(process.execPath, args, { timeout: 30_000 })).stderr;
}

test("a cancelled backlog pays only for the jobs that started", async (t) => {
  const { rq: admin, name, invoice } = await openShop(t, url, FOUR_SLOTS);
  const { rq } = connect(t, url);
  const abort = new AbortController();
  const started = await Promise.all([1, 2, 3, 4].map(() => rq.acquire(name, { load })));
  const waiters = Array.from({ length: 96 }, () => rq.acquire(name, { load, signal: abort.signal }));
  const depth = async () => (await admin.resources.stats(name)).queue_depth;
  await until(async () => (await depth()) === 96);
  // The releases leave first, and grant waiters that are already cancelled.
  const releases = started.map((lease) => lease.release());
  abort.abort();
  await Promise.allSettled([...releases, ...waiters]);
  await until(async () => (await depth()) === 0);
  const { measured, estimated } = await invoice();
  assert.equal(measured + estimated, 4 * 2100);
});

test("close sends the usage of a response that has just ended", async (t) => {
  const { name, invoice } = await openShop(t, url);
  const { rq } = connect(t, url);
  const baseURL = `${(await account(name)).url}/v1`;
  await new OpenAI({ apiKey, baseURL, fetch: rq.fetch(name, { lane: "acme" }) }).chat.completions.create(
    chat,
  );
  await rq.close();
  assert.deepEqual(await invoice(), { measured: ONE_CALL, estimated: 0 });
});

test("the end of a body waits for the release, so the process may exit at once", async (t) => {
  const { rq, name, invoice } = await openShop(t, url);
  await run(`
    const fetch = new RateQueue({ url: "${url}" }).fetch("${name}", { lane: "acme" });
    await (await fetch("${(await account(name)).url}${CHAT}", ${JSON.stringify(post())})).json();
    process.exit(0);`);
  assert.equal((await rq.resources.stats(name)).held, 0);
  assert.deepEqual(await invoice(), { measured: ONE_CALL, estimated: 0 });
});

const LOST = /may be lost \(lane acme, report \{"used":\{"output":4000\}\}, reserved \{"spend":2100/;

for (const ending of ["", "process.exit();", "await rq.close();"]) {
  test(`a process that ends with "${ending}" during an outage logs its bill once`, async (t) => {
    const node = await startNode();
    const { name } = await openShop(t, node.url, FOUR_SLOTS);
    const stderr = await run(`
      const rq = new RateQueue({ url: "${node.url}", retryTimeoutMs: 200 });
      const options = ${JSON.stringify({ load, lane: "acme", retryTimeoutMs: 20_000 })};
      await rq.acquire("${name}", options, (lease) => {
        lease.report({ output: 4000 });
        process.kill(${node.child.pid}, "SIGKILL");
      });
      ${ending}`);
    assert.equal(stderr.split(LOST).length, 2, stderr);
  });
}
