/** The TypeScript worker of the provider benchmark, `sdk/python/bench/providers.py --worker`. */

import { setTimeout as sleep } from "node:timers/promises";
import Anthropic from "@anthropic-ai/sdk";
import OpenAI from "openai-current";
import { RateQueue } from "../src/index.js";

interface Case {
  name: string;
  api: "openai" | "anthropic";
  base_url: string;
  resource: string;
  /** Base URLs by resource. It replaces `resource`. */
  pool?: Record<string, string>;
  workers: number;
  seconds: number;
  stream: boolean;
  include_usage: boolean;
  max_tokens: number | null;
}

const rq = new RateQueue();

function jobOf({
  api,
  base_url,
  resource,
  pool,
  stream,
  include_usage,
  max_tokens,
}: Case): () => Promise<void> {
  const deployments = Object.entries(pool ?? {}).map(([name, baseURL]) => [name, { baseURL }]);
  const fetch = rq.fetch(pool ? Object.fromEntries(deployments) : resource);
  const options = { apiKey: "mock", baseURL: base_url, fetch };
  const client = api === "openai" ? new OpenAI(options) : new Anthropic(options);
  return async () => {
    const content = "abcd".repeat(200 + Math.floor(Math.random() * 801));
    const request = { model: "mock", messages: [{ role: "user" as const, content }], stream };
    const response = await (client instanceof OpenAI
      ? client.chat.completions.create({
          ...request,
          ...(max_tokens === null ? {} : { max_tokens }),
          ...(stream && include_usage ? { stream_options: { include_usage } } : {}),
        })
      : client.messages.create({ ...request, max_tokens: max_tokens ?? 4096 }));
    if (Symbol.asyncIterator in response) for await (const _ of response);
  };
}

async function run(each: Case) {
  const job = jobOf(each);
  const deadline = performance.now() + each.seconds * 1000;
  const counts = { done: 0, failed: 0 };
  const worker = async () => {
    while (performance.now() < deadline) {
      try {
        await job();
        counts.done++;
      } catch (error) {
        console.error(`${each.name}: ${error}`, (error as Error).cause ?? "");
        counts.failed++;
        await sleep(1000);
      }
    }
  };
  await Promise.all(Array.from({ length: each.workers }, worker));
  return [each.name, counts];
}

const cases: Case[] = JSON.parse(process.argv.at(-1) ?? "");
console.log(JSON.stringify(Object.fromEntries(await Promise.all(cases.map(run)))));
await rq.close();
