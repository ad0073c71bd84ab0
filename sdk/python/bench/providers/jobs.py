"""One job through each real SDK, with its default retries and timeouts. The SDKs are imported on demand."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import httpx

import ratequeue

from .model import JOB_ID, Workload

Job = Callable[[str], Awaitable[Any]]
"""Sends a prompt and reads the whole response."""
CLAUDE = "claude-haiku-4-5"
"""A real name, from which the frameworks take their default max_tokens."""


@dataclass
class Endpoint:
    url: str
    api_key: str
    model: str
    resource: str | None
    on_response: Callable[[Any], Awaitable[None]]
    """Sees every HTTP response, including those that the SDK retries."""

    @property
    def hooks(self) -> dict[str, Any]:
        return {"event_hooks": {"response": [self.on_response]}}

    def wrap(self, client: Any, **options: Any) -> Any:
        return ratequeue.wrap(client, self.resource, **options) if self.resource else client


def job_id(prompt: str) -> str:
    return str(re.findall(f"^{JOB_ID}", prompt)[0])


async def read(response: Any) -> None:
    if hasattr(response, "__aiter__"):
        async for _ in response:
            pass


def openai_client(endpoint: Endpoint, azure: bool = False) -> Any:
    import openai

    options = {"api_key": endpoint.api_key, "http_client": openai.DefaultAsyncHttpxClient(**endpoint.hooks)}
    if azure:
        return endpoint.wrap(openai.AsyncAzureOpenAI(azure_endpoint=endpoint.url, api_version="2024-10-21", **options))
    return endpoint.wrap(openai.AsyncOpenAI(base_url=f"{endpoint.url}/v1", **options))


def anthropic_client(endpoint: Endpoint) -> Any:
    import anthropic

    http_client = anthropic.DefaultAsyncHttpxClient(**endpoint.hooks)
    return endpoint.wrap(
        anthropic.AsyncAnthropic(base_url=endpoint.url, api_key=endpoint.api_key, http_client=http_client)
    )


def chat(endpoint: Endpoint, workload: Workload) -> Job:
    create = openai_client(endpoint, azure=workload.sdk == "azure").chat.completions.create
    options: dict[str, Any] = {"model": endpoint.model, "stream": workload.stream}
    if workload.max_tokens:
        options["max_tokens"] = workload.max_tokens

    async def job(prompt: str) -> None:
        await read(await create(messages=[{"role": "user", "content": prompt}], **options))

    return job


def responses(endpoint: Endpoint, workload: Workload) -> Job:
    create = openai_client(endpoint).responses.create
    options = {"model": endpoint.model, "stream": workload.stream, "max_output_tokens": workload.max_tokens}

    async def job(prompt: str) -> None:
        await read(await create(input=prompt, **options))

    return job


def messages(endpoint: Endpoint, workload: Workload) -> Job:
    create = anthropic_client(endpoint).messages.create
    options: dict[str, Any] = {"model": endpoint.model, "stream": workload.stream, "max_tokens": workload.max_tokens}
    if workload.cached:
        options["system"] = [{"type": "text", "text": "abc " * workload.cached, "cache_control": {"type": "ephemeral"}}]

    async def job(prompt: str) -> None:
        await read(await create(messages=[{"role": "user", "content": prompt}], **options))

    return job


def gemini(endpoint: Endpoint, workload: Workload) -> Job:
    from google import genai

    http_options = {"base_url": endpoint.url, "async_client_args": endpoint.hooks}
    client = endpoint.wrap(genai.Client(vertexai=False, api_key=endpoint.api_key, http_options=http_options))
    config = {"max_output_tokens": workload.max_tokens, "automatic_function_calling": {"disable": True}}
    return lambda prompt: client.aio.models.generate_content(model=endpoint.model, contents=prompt, config=config)


def langchain(endpoint: Endpoint, workload: Workload) -> Job:
    import anthropic
    from langchain_anthropic import ChatAnthropic

    http_client = endpoint.wrap(anthropic.DefaultAsyncHttpxClient(**endpoint.hooks))
    model = ChatAnthropic(model=CLAUDE, base_url=endpoint.url, api_key=endpoint.api_key, http_async_client=http_client)
    return lambda prompt: model.ainvoke(f"{job_id(prompt)} Hello")


def pydantic_ai(endpoint: Endpoint, workload: Workload) -> Job:
    from pydantic_ai import Agent
    from pydantic_ai.models.anthropic import AnthropicModel
    from pydantic_ai.providers.anthropic import AnthropicProvider

    agent = Agent(AnthropicModel(CLAUDE, provider=AnthropicProvider(anthropic_client=anthropic_client(endpoint))))
    return lambda prompt: agent.run(f"{job_id(prompt)} Hello")


def github(endpoint: Endpoint, workload: Workload) -> Job:
    # The profile is named because a loopback URL cannot be detected as GitHub.
    client = endpoint.wrap(httpx.AsyncClient(base_url=endpoint.url, **endpoint.hooks), provider="github")
    searches = ["/search/issues"]

    async def job(prompt: str) -> None:
        path = searches.pop() if searches else "/user/repos"
        (await client.get(path, params={"q": job_id(prompt)})).raise_for_status()

    return job


SDKS: dict[str, Callable[[Endpoint, Workload], Job]] = {
    "openai": chat,
    "azure": chat,
    "responses": responses,
    "anthropic": messages,
    "gemini": gemini,
    "langchain": langchain,
    "pydantic-ai": pydantic_ai,
    "github": github,
}
