/**
 * A worker of the billing tests. tests/billing/workers.py describes its input and output, and
 * instructions.py a call.
 *
 * Usage: node [--expose-gc] billing-worker.js PROVIDER_URL [NODE_URLS]
 * With --expose-gc it collects garbage every three seconds.
 * Without nodes it does not use RateQueue's client, and its URLs are those of proxies.
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { MessageChannel } from "node:worker_threads";
import Anthropic from "@anthropic-ai/sdk";
import OpenAI from "openai-current";
import { type CostDetails, RateQueue } from "../src/index.js";

type Prices = Record<string, Record<string, string>>;

interface Route {
  url: string | null;
  acquire: string | null;
  wrap: string | null;
  pool: string[];
  install: string | null;
  cost: Prices | null;
}

interface Call {
  id: string;
  lane: string;
  metadata: Record<string, string>;
  api: "chat" | "responses" | "messages" | "embeddings" | "speech" | "transcription" | "batch" | "geocode";
  body: { stream?: boolean; file?: number };
  naming: "options" | "nested" | "thread pool" | "none";
  headers: Record<string, string>;
  route: Route;
  retries: number;
  timeout_s: number;
  leave_at: number | "usage" | null;
  close: boolean;
}

interface StreamEvent {
  type?: string;
  choices?: unknown[];
  delta?: unknown;
  usage?: unknown;
}

const [providerUrl, nodes] = process.argv.slice(2);
const rq = nodes ? new RateQueue({ url: nodes }) : undefined;
const routes = new Map<string, ReturnType<typeof connect>>();
const running = new Map<string, AbortController>();

const emit = (event: object) => writeSync(1, `${JSON.stringify(event)}\n`);

function costAt(prices: Prices) {
  return (model: string | undefined, usage: Record<string, number>, details: CostDetails) => {
    const listed = prices[model ?? ""];
    if (!listed) return undefined;
    const priceOf = (item: string) =>
      Number(listed[[details.serviceTier, details.region, item].filter(Boolean).join("_")]);
    const costs = Object.entries(usage).map(([item, units]) => units && units * priceOf(item));
    return costs.reduce((sum, each) => sum + each) / 1e6;
  };
}

function connect({ url: own, wrap, pool, install, cost }: Route) {
  const url = own ?? providerUrl ?? "";
  // As in the guide's first example, this object is not the one that sets the options.
  if (nodes && install) new RateQueue({ url: nodes }).install({ [url]: install });
  const members = Object.fromEntries(pool.map((name) => [name, { baseURL: `${url}/${name}/v1` }]));
  const limit = pool.length > 0 ? members : wrap;
  const send = rq && limit ? rq.fetch(limit, cost ? { cost: costAt(cost) } : {}) : fetch;
  // Without its own timeout, Anthropic's SDK rejects a large `max_tokens`.
  const settings = { apiKey: "mock", fetch: send, timeout: 600_000 };
  const gpt = new OpenAI({ ...settings, baseURL: `${url}/${pool[0] ?? "direct"}/v1` });
  return { url, send, gpt, claude: new Anthropic({ ...settings, baseURL: `${url}/direct` }) };
}

async function create(call: Call, signal: AbortSignal): Promise<unknown> {
  const key = JSON.stringify(call.route);
  const clients = routes.get(key) ?? connect(call.route);
  routes.set(key, clients);
  const { url, send, gpt, claude } = clients;
  const headers = { "x-call": call.id, ...call.headers };
  const options = { headers, signal, maxRetries: call.retries, timeout: call.timeout_s * 1000 };
  const { file } = call.body;
  const body = (
    file ? { ...call.body, file: new File([new Uint8Array(file)], "call.mp3") } : call.body
  ) as never;
  switch (call.api) {
    case "chat":
      return gpt.chat.completions.create(body, options);
    case "responses":
      return gpt.responses.create(body, options);
    case "messages":
      return claude.messages.create(body, options);
    case "embeddings":
      return gpt.embeddings.create(body, options);
    case "speech":
      return (await gpt.audio.speech.create(body, options)).arrayBuffer();
    case "transcription":
      return gpt.audio.transcriptions.create(body, options);
    case "batch":
      return gpt.batches.create(body, options);
    case "geocode": {
      const response = await send(`${url}/direct/geocode?${new URLSearchParams(body)}`, { headers, signal });
      const text = await response.text();
      if (response.headers.has("ratequeue-error")) throw new Error(text);
      return text;
    }
  }
}

/** Creates the response under the program's own lease, which gets the usage that no wrapper reports. */
function createUnderLease(call: Call, signal: AbortSignal): Promise<unknown> {
  if (!rq || !call.route.acquire) return create(call, signal);
  return rq.acquire(call.route.acquire, { load: { input: 100, output: 100 } }, async (lease) => {
    lease.report({ input: 0, output: 0 });
    const { usage } = (await create(call, signal)) as OpenAI.ChatCompletion;
    if (usage && !call.route.wrap)
      lease.report({ input: usage.prompt_tokens, output: usage.completion_tokens });
  });
}

async function send(call: Call, signal: AbortSignal): Promise<string> {
  const response = await createUnderLease(call, signal);
  if (!call.body.stream) return "read";
  // A `for await` loop would always close the stream.
  const events = (response as AsyncIterable<StreamEvent>)[Symbol.asyncIterator]();
  let chunks = 0;
  for (let next = await events.next(); !next.done; next = await events.next()) {
    const { type, choices, delta, usage } = next.value;
    const text = JSON.stringify(choices ?? delta ?? "").split("abc ").length - 1;
    if (text) {
      emit({ id: call.id, text });
      chunks += 1;
    }
    if (choices?.length === 0) emit({ id: call.id, usage: true });
    const final = type ? ["message_stop", "response.completed"].includes(type) : usage;
    if (call.leave_at === (final ? "usage" : chunks)) {
      if (call.close) await events.return?.();
      return final ? "read" : "left";
    }
  }
  return "read";
}

function sendNamed(call: Call, signal: AbortSignal): Promise<string> {
  const { naming, lane, metadata } = call;
  const request = () => send(call, signal);
  if (!rq || naming === "none") return request();
  if (naming === "options") return rq.options({ lane, metadata }, request);
  if (naming === "nested")
    return rq.options({ lane, metadata }, () => rq.options({ metadata: { feature: "search" } }, request));
  // Like a pool's thread, a listener that exists already does not inherit the options of its sender.
  const { port1, port2 } = new MessageChannel();
  const outcome = new Promise<string>((resolve) => port2.once("message", () => resolve(request())));
  rq.options({ lane, metadata }, () => port1.postMessage("start"));
  return outcome.finally(() => port1.close());
}

async function start(call: Call) {
  const controller = new AbortController();
  running.set(call.id, controller);
  const outcome = await sendNamed(call, controller.signal).catch((error) => `error: ${error}`.slice(0, 600));
  running.delete(call.id);
  emit({ id: call.id, outcome: controller.signal.aborted ? "cancelled" : outcome });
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
  for (const id of command.cancel ?? []) running.get(id)?.abort();
}
await shutDown();
