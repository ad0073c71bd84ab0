/** Chats with a fallback. `sdk/python/tests/frameworks/outage_worker.py` describes its jobs. */

import { setTimeout as sleep } from "node:timers/promises";
import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import { generateText } from "ai";
import { RateQueue } from "../../build/src/index.js";
import { serve } from "./jobs.mjs";

const rq = new RateQueue();

function vercel({ primary, fallback }) {
  const claude = createAnthropic({ apiKey: "mock", baseURL: `${primary}/v1` })("claude-sonnet-5-5");
  const gpt = createOpenAI({ apiKey: "mock", baseURL: `${fallback}/v1` }).chat("gpt-4o");
  return async () => {
    try {
      return (await generateText({ model: claude, prompt: "Hi" })).text;
    } catch {
      return (await generateText({ model: gpt, prompt: "Hi" })).text;
    }
  };
}

async function timed(chat, seconds) {
  const began = performance.now();
  const answer = await Promise.race([chat().catch(String), sleep(seconds * 1000, "no answer")]);
  return { answer, seconds: (performance.now() - began) / 1000 };
}

await serve(async ({ variants, chats, give_up_s }) => {
  const play = (variant, place) => {
    if (variant.install)
      rq.install(variant.install, variant.timeout_s ? { timeoutMs: variant.timeout_s * 1000 } : {});
    const chat = vercel(variant);
    const arrive = (_, n) => sleep((n + place / variants.length) * 1000).then(() => timed(chat, give_up_s));
    return Promise.all(Array.from({ length: chats }, arrive));
  };
  return { chats: await Promise.all(variants.map(play)) };
});
