/**
 * A worker of the billing run. tests/billing/workers.py describes its input and output.
 *
 * Usage: node --expose-gc billing-worker.js PROVIDER_URL [NODE_URLS]
 * Without nodes it does not use RateQueue's client, and PROVIDER_URL is that of a proxy.
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import Anthropic from "@anthropic-ai/sdk";
import OpenAI from "openai-current";
import { RateQueue } from "../src/index.js";

interface Call {
  lane: string;
  tenant: string;
  api: "chat" | "responses" | "messages";
  body: { stream: boolean };
  pooled: boolean;
  retries: number;
  timeout_s: number;
  leave_at: number | "usage" | null;
  close: boolean;
}

interface StreamEvent {
  type?: string;
  choices?: unknown;
  delta?: unknown;
  usage?: unknown;
}

const [url, nodes] = process.argv.slice(2);
const rq = nodes ? new RateQueue({ url: nodes }) : undefined;
const direct = { apiKey: "mock", fetch: rq?.fetch("{model}") };
const gpt = new OpenAI({ ...direct, baseURL: `${url}/direct/v1` });
const claude = new Anthropic({ ...direct, baseURL: `${url}/direct` });
const members = { east: { baseURL: `${url}/east/v1` }, west: { baseURL: `${url}/west/v1` } };
const pool = new OpenAI({ apiKey: "mock", ...members.east, fetch: rq?.fetch(members) });
const running = new Map<string, AbortController>();

const emit = (event: object) => writeSync(1, `${JSON.stringify(event)}\n`);

function create(call: Call, signal: AbortSignal): Promise<unknown> {
  const headers = { "RateQueue-Lane": call.lane, "RateQueue-Metadata": `tenant=${call.tenant}` };
  const options = { headers, signal, maxRetries: call.retries, timeout: call.timeout_s * 1000 };
  const body = call.body as never;
  if (call.api === "messages") return claude.messages.create(body, options);
  if (call.api === "responses") return gpt.responses.create(body, options);
  return (call.pooled ? pool : gpt).chat.completions.create(body, options);
}

async function send(call: Call, signal: AbortSignal): Promise<string> {
  const response = await create(call, signal);
  if (!call.body.stream) return "read";
  // A `for await` loop would always close the stream.
  const events = (response as AsyncIterable<StreamEvent>)[Symbol.asyncIterator]();
  let chunks = 0;
  for (let next = await events.next(); !next.done; next = await events.next()) {
    const { type, choices, delta, usage } = next.value;
    const text = JSON.stringify(choices ?? delta ?? "").split("abc ").length - 1;
    if (text) {
      emit({ lane: call.lane, text });
      chunks += 1;
    }
    const final = type ? ["message_stop", "response.completed"].includes(type) : usage;
    if (call.leave_at === (final ? "usage" : chunks)) {
      if (call.close) await events.return?.();
      return final ? "read" : "left";
    }
  }
  return "read";
}

async function start(call: Call) {
  const controller = new AbortController();
  running.set(call.lane, controller);
  const outcome = await send(call, controller.signal).catch((error) => `error: ${error}`.slice(0, 200));
  running.delete(call.lane);
  emit({ lane: call.lane, outcome: controller.signal.aborted ? "cancelled" : outcome });
}

async function shutDown() {
  await rq?.close();
  process.exit();
}

process.on("SIGTERM", shutDown);
setInterval(() => globalThis.gc?.(), 3000);
emit({ ready: true });
for await (const line of createInterface({ input: process.stdin })) {
  const command: { start?: Call[]; cancel?: string[] } = JSON.parse(line);
  for (const call of command.start ?? []) void start(call);
  for (const lane of command.cancel ?? []) running.get(lane)?.abort();
}
await shutDown();
