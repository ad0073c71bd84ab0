/** A program with many tenants. `sdk/python/tests/frameworks/tenant_worker.py` describes its jobs. */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import OpenAI from "openai-current";
import { RateQueue } from "../src/index.js";

const job: {
  api: "github" | "openai";
  install?: { resources: Record<string, string>; provider: "github" | "openai" };
  urls: Record<string, string>;
  callers: number;
  rounds: number;
  tenants?: number;
} = JSON.parse(process.argv[2] ?? "");
const CHAT = { model: "gpt-4o", messages: [{ role: "user" as const, content: "Hi" }], max_tokens: 500 };

const rq = new RateQueue();
const together = (count: number, work: () => Promise<void>) =>
  Promise.all(Array.from({ length: count }, work));

async function call(tenant: string, count: number): Promise<void> {
  const baseURL = job.urls[tenant];
  const openai = new OpenAI({ baseURL, apiKey: tenant, maxRetries: 0 });
  const send = async () => {
    if (job.api === "openai") return openai.chat.completions.create(CHAT);
    const response = await fetch(`${baseURL}/users/ann`, { headers: { authorization: `token ${tenant}` } });
    assert.equal(response.status, 200);
    return response.json();
  };
  for (let sent = 0; sent < count; sent++) await rq.options({ lane: tenant }, send);
}

async function compete(): Promise<number> {
  await call("spent", 3);
  void together(job.callers, async () => {
    for (;;) await Promise.allSettled([call("spent", 1)]).then(() => sleep(500));
  });
  const others = Object.keys(job.urls).filter((tenant) => tenant !== "spent");
  const began = performance.now();
  await Promise.all(others.map((tenant) => together(job.callers, () => call(tenant, job.rounds))));
  return (performance.now() - began) / 1000;
}

/** Measures the live heap, because the resident size follows the collector's schedule. Needs `--expose-gc`. */
async function visit(tenants: number): Promise<number[]> {
  const init = { method: "POST", body: JSON.stringify(CHAT) };
  const send = async () => (await fetch("http://127.0.0.1:1/v1/chat/completions", init)).json();
  const sizes = [];
  let next = 0;
  for (const end of [tenants / 5, tenants]) {
    await together(64, async () => {
      while (next < end) assert.ok("usage" in Object(await rq.options({ lane: next++ }, send)));
    });
    assert.ok(globalThis.gc);
    globalThis.gc();
    // A FinalizationRegistry holds each collected response's body until its callback has run.
    await sleep(300);
    globalThis.gc();
    sizes.push(process.memoryUsage().heapUsed);
  }
  return sizes;
}

if (job.tenants)
  globalThis.fetch = async () => Response.json({ usage: { prompt_tokens: 1, completion_tokens: 20 } });
if (job.install) rq.install(job.install.resources, { provider: job.install.provider });
console.log(JSON.stringify(await (job.tenants ? visit(job.tenants) : compete())));
process.exit();
