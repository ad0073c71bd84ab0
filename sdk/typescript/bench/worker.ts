/** The TypeScript worker of the provider benchmark. `sdk/python/bench/providers/worker.py` describes the protocol. */

import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import Anthropic from "@anthropic-ai/sdk";
import OpenAI from "openai-current";
import { RateQueue } from "../src/index.js";

const PAUSE_AFTER_FAILURE_MS = 10_000;
const GOLDEN_RATIO = 0.6180339887498949;
const LAG_INTERVAL_MS = 100;

interface Workload {
  sdk: "openai" | "anthropic";
  workers: number;
  burst: number;
  rest_s: number;
  prompt: [number, number];
  cached: number;
  max_tokens: number;
  stream: boolean;
}

interface Case {
  name: string;
  url: string;
  api_key: string;
  model: string;
  resource: string;
  workload: Workload;
  delay_s: number;
  seconds: number;
}

const rq = new RateQueue();

function prompt({ prompt: [least, most] }: Workload, worker: number, number: number): string {
  const tokens = least + Math.floor((((worker * 1000 + number) * GOLDEN_RATIO) % 1) * (most - least));
  return `${String(worker).padStart(3, "0")} ${String(number).padStart(7, "0")} ${"abc ".repeat(tokens - 3)}`;
}

/** Returns a function that sends a prompt through the real SDK and reads the whole response. */
function jobOf({ url, api_key, model, resource, workload }: Case, onResponse: (status: number) => void) {
  const { sdk, max_tokens, stream, cached } = workload;
  const observed: typeof fetch = async (input, init) => {
    const response = await fetch(input, init);
    onResponse(response.status);
    return response;
  };
  const options = { apiKey: api_key, fetch: rq.fetch(resource, { fetch: observed }) };
  const client =
    sdk === "openai"
      ? new OpenAI({ ...options, baseURL: `${url}/v1` })
      : new Anthropic({ ...options, baseURL: url });
  const system: Anthropic.TextBlockParam[] = [
    { type: "text", text: "abc ".repeat(cached), cache_control: { type: "ephemeral" } },
  ];
  return async (content: string) => {
    const request = { model, max_tokens, stream, messages: [{ role: "user" as const, content }] };
    const response = await (client instanceof OpenAI
      ? client.chat.completions.create(request)
      : client.messages.create({ ...request, ...(cached ? { system } : {}) }));
    if (Symbol.asyncIterator in response) for await (const _ of response);
  };
}

async function run(each: Case) {
  await sleep(each.delay_s * 1000);
  const { workload } = each;
  const log = {
    responses: [] as unknown[],
    done: [] as unknown[],
    failed: [] as unknown[],
    spans: {} as Record<string, number[]>,
    epoch: Date.now() / 1000,
  };
  const started = performance.now();
  const now = () => (performance.now() - started) / 1000;
  const job = jobOf(each, (status) => log.responses.push([now(), status]));

  const runJob = async (text: string) => {
    const began = now();
    const span = [began, each.seconds];
    log.spans[text.split(" ", 2).join(" ")] = span;
    try {
      await job(text);
      span[1] = now();
      log.done.push([now(), now() - began]);
    } catch (error) {
      span[1] = now();
      log.failed.push([now(), `${error} ${(error as Error).cause ?? ""}`.slice(0, 200)]);
      await sleep(PAUSE_AFTER_FAILURE_MS);
    }
  };
  const work = async (worker: number) => {
    for (let first = 0; now() < each.seconds; first += workload.burst) {
      const texts = Array.from({ length: workload.burst }, (_, n) => prompt(workload, worker, first + n));
      await Promise.all(texts.map(runJob));
      await sleep(workload.rest_s * 1000);
    }
  };
  for (let worker = 0; worker < workload.workers; worker++) void work(worker);
  await sleep(each.seconds * 1000);
  return [each.name, log];
}

const cases: Case[] = JSON.parse(process.argv.at(-1) ?? "");
console.log("ready");
await once(process.stdin, "data");

const lags_s: number[] = [];
let ticked = performance.now();
setInterval(() => {
  lags_s.push((performance.now() - ticked - LAG_INTERVAL_MS) / 1000);
  ticked = performance.now();
}, LAG_INTERVAL_MS);
const logs = Object.fromEntries(await Promise.all(cases.map(run)));
// The exit also ends the jobs that are still waiting.
process.stdout.write(`${JSON.stringify({ lags_s, cases: logs })}\n`, () => process.exit(0));
