/** A pool of deployments: OpenAI's SDK with `rq.fetch` of all of them. */

import type OpenAI from "openai-current";
import { type RateQueue, RateQueueError } from "../../src/index.js";
import { type Fields, optionsOf } from "./messages.js";

type Texts = Record<string, string>;

export interface PoolCommand {
  deployments: Record<string, { url: string; key: string; headers: Texts; query: Texts }>;
  options: Fields;
  settings: { timeout_ms?: number };
  body: OpenAI.ChatCompletionCreateParamsNonStreaming | null;
  headers: Texts;
  query: Texts;
}

export async function openPool({ deployments, options }: PoolCommand, rq: RateQueue) {
  const { default: Sdk } = await import("openai-current");
  const members = Object.entries(deployments).map(([name, { url, headers, query }]) => {
    const search = String(new URLSearchParams(query));
    return [name, { baseURL: search ? `${url}/?${search}` : url, headers }];
  });
  const [first] = Object.values(deployments);
  const fetch = rq.fetch(Object.fromEntries(members), optionsOf(options));
  const sdk = new Sdk({ apiKey: first?.key, baseURL: first?.url, fetch });

  return {
    options: rq.options.bind(rq),
    close() {},
    async request({ settings, body, headers, query }: PoolCommand, signal: AbortSignal): Promise<Fields> {
      const { timeout_ms: timeout, ...others } = settings;
      const { chat, models } = sdk.withOptions({ ...optionsOf(others), ...(timeout && { timeout }) });
      const extras = { headers, query, signal };
      try {
        if (!body) return { status: 200, body: { data: (await models.list(extras)).data } };
        return { status: 200, body: await chat.completions.create(body, extras) };
      } catch (error) {
        signal.throwIfAborted();
        if (!(error instanceof Sdk.APIError)) throw error;
        if (!error.status) throw error.cause instanceof RateQueueError ? error.cause : error;
        return { status: error.status, code: error.headers.get("ratequeue-error"), message: error.message };
      }
    },
  };
}

export type Pool = Awaited<ReturnType<typeof openPool>>;
