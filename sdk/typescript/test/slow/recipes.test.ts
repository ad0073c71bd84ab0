/** The guide's examples above their quota, and after their programs restart. */

import "../clock.js";
import assert from "node:assert/strict";
import { test } from "node:test";
import { LoadTooLarge } from "../../src/index.js";
import { connect, startProvider } from "../harness.js";
import { preparePage } from "../manual.js";

const PAGE = "docs/clients/typescript.md";
const provider = await startProvider();
// The quick test of this page checks its types.
const prepare = (providerUrl: string) => preparePage(PAGE, providerUrl, "--noCheck");

test("a ceiling survives a restart of every program that calls the provider", async (t) => {
  const { node, examples } = await prepare((await provider("restart")).url);
  const restarted = examples.filter(({ isProgram, source }) => isProgram && source.includes("openai"));
  for (const example of [...examples, ...restarted]) await example.run();

  const { rq } = connect(t, node.url);
  await assert.rejects(rq.acquire("openai/gpt-4o", { lane: "trial", load: 30_001 }), LoadTooLarge);
  await (await rq.acquire("openai/gpt-4o", { lane: "trial", load: 30_000 })).release();
});

test("programs above the provider's quota get no 429", async () => {
  const account = await provider("saturated", { limits: { requests: 6, tokens: 90_000 } });
  const { examples } = await prepare(account.url);
  for (const command of examples.filter(({ isProgram }) => !isProgram)) await command.run();
  const tenant = examples.find(({ source }) => source.includes('lane: "hooli"'));
  assert.ok(tenant);
  for (let start = 0; start < 4; start++) await Promise.all([tenant.run(), tenant.run()]);
  const { requests, rejected } = await account.counts();
  assert.deepEqual({ requests, rejected }, { requests: 8, rejected: 0 });
});
