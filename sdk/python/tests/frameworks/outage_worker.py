"""Chats with a fallback. ``sdk/typescript/test/frameworks/outage-worker.mjs`` is the same for the Vercel AI SDK.

A job is {"framework", "variants", "chats", "give_up_s"}, and a variant {"primary", "fallback", "install", "timeout_s"}.
The variants run at the same time. Each starts one chat a second, which asks Claude at one URL and then GPT at the other.
The result has the "chats" of each variant, as {"answer", "seconds"}. The answer of a failed chat is its error.
"""

import asyncio
import gc
import json
import sys
import time

import loopback

import ratequeue

CLAUDE, GPT = "claude-sonnet-5-5", "gpt-4o"


def pydantic_ai(primary, fallback):
    from pydantic_ai import Agent
    from pydantic_ai.models.anthropic import AnthropicModel
    from pydantic_ai.models.fallback import FallbackModel
    from pydantic_ai.models.openai import OpenAIChatModel
    from pydantic_ai.providers.anthropic import AnthropicProvider
    from pydantic_ai.providers.openai import OpenAIProvider

    claude = AnthropicModel(CLAUDE, provider=AnthropicProvider(base_url=primary, api_key="mock"))
    gpt = OpenAIChatModel(GPT, provider=OpenAIProvider(base_url=f"{fallback}/v1", api_key="mock"))
    agent = Agent(FallbackModel(claude, gpt))

    async def chat():
        return (await agent.run("Hi")).output

    return chat


def langchain(primary, fallback):
    from langchain_anthropic import ChatAnthropic
    from langchain_openai import ChatOpenAI

    gpt = ChatOpenAI(model=GPT, base_url=f"{fallback}/v1", api_key="mock")
    model = ChatAnthropic(model=CLAUDE, base_url=primary, api_key="mock").with_fallbacks([gpt])

    async def chat():
        return (await model.ainvoke("Hi")).text

    return chat


async def timed(chat, delay_s, give_up_s):
    await asyncio.sleep(delay_s)
    began = time.monotonic()
    try:
        answer = await asyncio.wait_for(chat(), give_up_s)
    except Exception as error:
        answer = repr(error)
    return {"answer": answer, "seconds": time.monotonic() - began}


async def run(framework, variants, chats, give_up_s):
    make = {"pydantic-ai": pydantic_ai, "langchain": langchain}[framework]
    for variant in variants:
        if variant["install"]:
            ratequeue.install(variant["install"], **({"timeout": variant["timeout_s"]} if variant["timeout_s"] else {}))
    programs = [make(variant["primary"], variant["fallback"]) for variant in variants]
    gc.freeze()

    def play(place, chat):
        return asyncio.gather(*(timed(chat, n + place / len(variants), give_up_s) for n in range(chats)))

    return await asyncio.gather(*(play(place, chat) for place, chat in enumerate(programs)))


with asyncio.Runner() as runner:
    for line in sys.stdin:
        print(json.dumps({"chats": runner.run(run(**json.loads(line))), "blocked": loopback.blocked}), flush=True)
