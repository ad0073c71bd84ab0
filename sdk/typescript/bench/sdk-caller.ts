/**
 * The TypeScript worker of `scripts/bench/sdk_calls.py`. `scripts/bench/sdk_rig.py` describes the protocol.
 *
 * The benchmark also times this program's start, so each setup imports only what it uses.
 */

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import type * as Client from "../src/index.js";

// This resolves to dist/, which users load. The type checker does not follow a variable, so it needs no build.
const PACKAGE = "ratequeue";
const RESOURCE = "paid/{model}";

type Api = "openai" | "anthropic" | "embeddings";
type Job = { api: Api; request: string; calls: number };
type Endpoint = { create(request: never): Promise<unknown> };

const [setup = "", url = ""] = process.argv.slice(2);
const endpoints: Partial<Record<Api, Endpoint>> = {};
let released = 0;

async function connect(api: Api, options: { fetch?: typeof fetch }): Promise<Endpoint> {
  const settings = { ...options, apiKey: "bench", maxRetries: 0 };
  if (api === "anthropic") {
    const { Anthropic } = await import("@anthropic-ai/sdk");
    return new Anthropic({ ...settings, baseURL: url }).messages;
  }
  const { OpenAI } = await import("openai-current");
  const sdk = new OpenAI({ ...settings, baseURL: `${url}/0/v1` });
  return api === "embeddings" ? sdk.embeddings : sdk.chat.completions;
}

/** Applies the setup, and returns the options that it needs in an SDK. */
async function limit(): Promise<{ fetch?: typeof fetch }> {
  if (setup === "alone") return {};
  if (setup === "client-before-install") endpoints.openai = await connect("openai", {});
  const { RateQueue }: typeof Client = await import(PACKAGE);
  const rq = new RateQueue();
  if (setup === "wrap") return { fetch: rq.fetch(RESOURCE) };
  if (setup.startsWith("pool-")) {
    const length = Number(setup.slice("pool-".length));
    const members = Array.from({ length }, (_, n) => [`${RESOURCE}/${n}`, { baseURL: `${url}/${n}/v1` }]);
    return { fetch: rq.fetch(Object.fromEntries(members)) };
  }
  const choose: Client.ResourceFunction = (_request, model) => (model ? RESOURCE : undefined);
  const cost: Client.Cost = (_model, { input, output }) => ((input + output) / 1e6).toFixed(6);
  rq.install(
    { [url]: setup === "resource-function" ? choose : RESOURCE },
    { ...(setup === "cost" && { cost }), ...(setup === "on-release" && { onRelease: () => released++ }) },
  );
  return {};
}

const options = await limit();
let [file, request] = ["", { stream: false }];
for await (const line of createInterface(process.stdin)) {
  const job: Job = JSON.parse(line);
  if (job.request !== file) [file, request] = [job.request, JSON.parse(readFileSync(job.request, "utf8"))];
  for (let n = 0; n < job.calls; n++) {
    const endpoint = endpoints[job.api] ?? (await connect(job.api, options));
    endpoints[job.api] = endpoint;
    const response = await endpoint.create(request as never);
    if (request.stream) for await (const _ of response as AsyncIterable<unknown>);
  }
  console.log(JSON.stringify({ released }));
}
process.exit();
