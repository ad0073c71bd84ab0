"""The SDK clients of a Python worker, for each route of instructions.py. They are all blocking, or all async."""

import json
import threading
from decimal import Decimal
from functools import partial
from operator import attrgetter
from typing import Any

import anthropic
import httpx
import openai
import ratequeue
import ratequeue.aio
from instructions import Json

ENDPOINTS = {
    "chat": "chat.completions",
    "responses": "responses",
    "messages": "messages",
    "embeddings": "embeddings",
    "speech": "audio.speech",
    "transcription": "audio.transcriptions",
    "batch": "batches",
}


def cost(prices: dict[str, dict[str, str]], model: str, usage: dict[str, int], details: Any) -> Decimal | None:
    if model not in prices:
        return None
    prefix = "".join(f"{each}_" for each in (details.service_tier, details.region) if each)
    return Decimal(sum(units * Decimal(prices[model][prefix + item]) for item, units in usage.items() if units)) / 10**6


class Sdks:
    def __init__(self, kind: str, url: str, nodes: str) -> None:
        blocking = kind == "blocking"
        self.client = (ratequeue.Client if blocking else ratequeue.aio.AsyncClient)(nodes)
        self._gpt = (openai.OpenAI if blocking else openai.AsyncOpenAI)(
            api_key="mock", base_url=url, max_retries=0, timeout=None
        )
        self._claude = (anthropic.Anthropic if blocking else anthropic.AsyncAnthropic)(api_key="mock", base_url=url)
        self._http = (httpx.Client if blocking else httpx.AsyncClient)(trust_env=False, timeout=None)
        self._url = url
        self._limited: dict[str, Any] = {}
        self._lock = threading.Lock()
        # The SDKs import these on first use.
        _ = self._gpt.chat.completions, self._gpt.responses, self._claude.messages

    def create(self, call: Json) -> Any:
        api, body, route = call["api"], call["body"], call["route"]
        url, headers = route["url"] or self._url, {"x-call": call["id"], **call["headers"]}
        package = {"messages": anthropic, "geocode": httpx}.get(api, openai)
        key = json.dumps([package.__name__, route])
        with self._lock:
            if key not in self._limited:
                self._limited[key] = self._limit(package, url, route)
        sdk = self._limited[key]
        if package is httpx:
            return sdk.get(f"{url}/direct/geocode", params=body, headers=headers)
        if not route["pool"]:
            sdk = sdk.with_options(max_retries=call["retries"], timeout=package.Timeout(None, read=call["timeout_s"]))
        if "file" in body:
            body = {**body, "file": ("call.mp3", bytes(body["file"]))}
        return attrgetter(ENDPOINTS[api])(sdk).create(**body, extra_headers=headers)

    def _limit(self, package: Any, url: str, route: Json) -> Any:
        if route["install"]:
            ratequeue.install({url: route["install"]}, client=self.client)
        if route["pool"]:
            members = {name: self._gpt.with_options(base_url=f"{url}/{name}/v1") for name in route["pool"]}
            return ratequeue.wrap_pool(members, client=self.client)
        sdk = self._http
        if package is openai:
            sdk = self._gpt.with_options(base_url=f"{url}/direct/v1")
        elif package is anthropic:
            sdk = self._claude.with_options(base_url=f"{url}/direct")
        pricing = {} if route["cost"] is None else {"cost": partial(cost, route["cost"])}
        return ratequeue.wrap(sdk, route["wrap"], client=self.client, **pricing) if route["wrap"] else sdk
