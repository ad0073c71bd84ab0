"""The mock provider, extended to play each request's replies and to record every attempt."""

import asyncio
import json
from decimal import Decimal

from endings import POOL, PRICES, UNLIMITED, Attempt, Reply, Request
from instructions import Json
from mock_provider import STREAM_CHUNKS, Connection, provider_of
from provider_mock.account import Account, Admission
from provider_mock.replies import REPLIES
from provider_mock.settings import Settings

STORED_FACTOR = 9
"""The size of a stored conversation, as a multiple of the prompt that continues it."""
HEADERS = {"openai-processing-ms": 1}
"""Identifies the provider as OpenAI, so that clients reserve max_tokens."""
CHUNK_S = 0.05


class Provider:
    def __init__(self, requests: dict[str, Request]) -> None:
        self.requests = requests
        self.unparked = asyncio.Event()
        self.accounts = {
            name: Account(Settings(limits={"requests": UNLIMITED}, prices={name: prices}, auto_cache=True))
            for name, prices in PRICES.items()
        }

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await PlannedConnection(self, reader, writer).serve()


class PlannedConnection(Connection):
    def __init__(self, provider: Provider, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(provider.accounts, reader, writer)
        self._provider = provider

    async def _route(self, message: Json) -> None:
        body, deployment = json.loads(message["body"]), message["target"].split("/")[1]
        request = self._provider.requests[body.get("user") or body["metadata"]["user_id"]]
        reply = request.replies[min(len(request.attempts), len(request.replies) - 1)]
        attempt = Attempt(deployment if deployment in POOL else body["model"])
        request.attempts.append(attempt)
        if not body["stream"] or reply.status != 200 or (reply.end != "finish" and not reply.chunks):
            await self._pause(request)
        attempt.status = reply.status
        if reply.status != 200:
            error = {"type": "error", "error": {"type": "api_error", "message": "The request failed"}}
            self._send(reply.status, {"retry-after-ms": 50}, error)
            return
        if "previous_response_id" in body:
            body["instructions"] = body["input"] * STORED_FACTOR
        whole, parts = self._bill(str(provider_of(message["target"])), body, reply, attempt)
        if body["stream"] and (reply.end == "finish" or reply.chunks):
            await self._stream(request, reply, attempt, parts)
        elif reply.end == "finish":
            attempt.finished, attempt.text_sent = True, reply.output
            self._send(200, HEADERS, {**whole, "service_tier": body.get("service_tier", "default")})
        if reply.end == "hang":
            await self._reader.read()
        if reply.end != "finish":
            raise ConnectionAbortedError

    def _bill(self, api: str, body: Json, reply: Reply, attempt: Attempt) -> tuple[Json, list[str]]:
        """Enters the account's bill in the ledger, and returns the response as a body and as a stream."""
        account = self._accounts[attempt.resource]
        account.settings.output = reply.output
        admission = account.admit(api, {**body, "model": attempt.resource}, body["stream"])
        assert isinstance(admission, Admission)
        attempt.cost = Decimal(account.bill[-1]["cost"]) * 10**6
        asks = body.get("stream_options", {}).get("include_usage", False)
        attempt.has_usage = api != "openai" or not body["stream"] or asks
        if api == "anthropic" and body["stream"]:
            attempt.first_cost = attempt.cost - admission.usage.output * Decimal(PRICES[attempt.resource]["output"])
        texts = ["abc " * (tokens_in(reply, n + 1) - tokens_in(reply, n)) for n in range(STREAM_CHUNKS)]
        return REPLIES[api](body, texts, admission.usage)

    async def _stream(self, request: Request, reply: Reply, attempt: Attempt, parts: list[str]) -> None:
        self._send_head(200, {**HEADERS, "content-type": "text/event-stream", "transfer-encoding": "chunked"})
        for n, part in enumerate(parts if reply.end == "finish" else parts[: reply.chunks]):
            attempt.text_sent, attempt.finished = tokens_in(reply, n + 1), n == STREAM_CHUNKS
            self._send_chunk(part)
            await self._writer.drain()
            await self._pause(request)
        if reply.end == "finish":
            self._send_chunk("")

    async def _pause(self, request: Request) -> None:
        if request.parked:
            await self._provider.unparked.wait()
        await asyncio.sleep(CHUNK_S)
        if self._reader.at_eof():
            raise ConnectionAbortedError


def tokens_in(reply: Reply, chunks: int) -> int:
    return min(reply.output, reply.output * chunks // STREAM_CHUNKS)
