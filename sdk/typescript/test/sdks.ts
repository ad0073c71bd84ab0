/** One request through each of the real SDK packages. */

import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import Anthropic from "@anthropic-ai/sdk";
import * as ai6 from "ai";
import * as ai7 from "ai-current";
import { createOpenAI as createOpenAI7 } from "ai-current-openai";
import OpenAI6 from "openai";
import OpenAI from "openai-current";
import type { Fetch } from "../src/index.js";

export const apiKey = "test";
/** The prompt is 10 tokens, and the mock responds with 20. */
const prompt = "abcd".repeat(10);
export const chat = { model: "m", max_tokens: 500, messages: [{ role: "user" as const, content: prompt }] };
export const text = "abc ".repeat(20);

async function join<T>(stream: AsyncIterable<T>, textOf: (chunk: T) => string | null | undefined) {
  let all = "";
  for await (const chunk of stream) all += textOf(chunk) ?? "";
  return all;
}

/** Without a `fetch`, the SDK uses the global one. */
type Generate = (
  fetch: Fetch | undefined,
  baseURL: string,
  stream: boolean,
  maxTokens?: number,
) => Promise<string | null | undefined>;

const openai =
  (Client: typeof OpenAI): Generate =>
  async (fetch, base, stream, max_tokens = 500) => {
    const { completions } = new Client({ apiKey, fetch, baseURL: `${base}/v1` }).chat;
    if (!stream) return (await completions.create({ ...chat, max_tokens })).choices[0]?.message.content;
    return join(
      await completions.create({ ...chat, max_tokens, stream }),
      (chunk) => chunk.choices[0]?.delta.content,
    );
  };

const vercel =
  (sdk: typeof ai6, model: (fetch: Fetch, baseURL: string) => unknown): Generate =>
  async (fetch, base, stream, maxOutputTokens = 500) => {
    const options = {
      model: model(fetch as Fetch, `${base}/v1`) as ai6.LanguageModel,
      prompt,
      maxOutputTokens,
    };
    return stream ? join(sdk.streamText(options).textStream, String) : (await sdk.generateText(options)).text;
  };

export const SDKS: Record<string, Generate> = {
  openai7: openai(OpenAI),
  openai6: openai(OpenAI6 as unknown as typeof OpenAI),
  anthropic: async (fetch, baseURL, stream, max_tokens = 500) => {
    const { messages } = new Anthropic({ apiKey, fetch, baseURL });
    const body = { ...chat, max_tokens };
    const [block] = (await (stream ? messages.stream(body).finalMessage() : messages.create(body))).content;
    return block?.type === "text" ? block.text : undefined;
  },
  ai7: vercel(ai7 as unknown as typeof ai6, (fetch, baseURL) =>
    createOpenAI7({ apiKey, fetch, baseURL }).chat("m"),
  ),
  ai6: vercel(ai6, (fetch, baseURL) => createOpenAI({ apiKey, fetch, baseURL }).chat("m")),
  ai6anthropic: vercel(ai6, (fetch, baseURL) => createAnthropic({ apiKey, fetch, baseURL })("m")),
};
