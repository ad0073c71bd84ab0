"""A local stand-in for the OpenAI, Anthropic and Gemini APIs that enforces its own rate limits.

    python3 mock_provider.py [--port N]     # listens on 127.0.0.1 and prints its URL

The first path segment names an account with its own limits and counts, so an SDK's base URL is URL/ACCOUNT/v1 for
OpenAI and URL/ACCOUNT for Anthropic and Gemini. Other paths of an account return an empty list.

    PUT /_accounts/ACCOUNT    create or reset the account; the body has fields of Settings
    GET /_accounts/ACCOUNT    {"requests", "rejected", "proxied", "active", "now", "charges", "last"}

An unknown account is created with the default settings. A request is admitted with its prompt plus max_tokens, and
corrected to its usage when it ends. "charges" lists the admitted requests as {"at", "input", "output"}, with times in
seconds since the account's first request. "last" is the latest request as {"method", "target", "headers", "body"}.
A request for an absolute URL is served like any other and counted as "proxied"; nothing is ever forwarded.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gzip
import json
import math
import random
import time
from collections import deque
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

Json = dict[str, Any]
DEFAULT_LIMITS = {
    "openai": {"requests": 500, "tokens": 90_000},
    "anthropic": {"requests": 500, "input": 60_000, "output": 30_000},
    "gemini": {"requests": 500, "input": 60_000},
}
LONGEST_OUTPUT = 4096
STREAM_CHUNKS = 4


@dataclass
class Settings:
    limits: dict[str, int] | None = None
    """Quotas of "requests", "tokens", "input" and "output". Default: DEFAULT_LIMITS of the first request's API."""
    algorithm: str | None = None
    """Either "window" (sliding) or "bucket". Default: a bucket for Anthropic, otherwise a window."""
    window_s: float = 60
    other: float = 0
    """Fraction of every quota that a second consumer uses, evenly."""
    keeps: bool = False
    """Keep max_tokens charged instead of correcting it to the usage."""
    output: int | None = None
    """Output tokens of every response. Default: 100 to max_tokens, or for streams log-normal with a mean of 400."""
    seed: int = 1
    bytes_per_token: float = 4
    latency_s: float = 0.3
    token_s: float = 0.004
    """A response takes latency_s plus token_s for each output token."""
    gzip: bool = False
    """Compress responses that are not streams."""
    reject_after_s: float | None = None
    """From this many seconds after the first request, respond with 429 and a Retry-After of one second."""
    script: list[Json] = field(default_factory=list)
    """Responses for the next requests, which charge nothing: {"status", "headers", "body": JSON or text}."""


@dataclass
class Charge:
    at: float
    units: int


class Window:
    """Admits at most the quota in any window."""

    def __init__(self, quota: int, settings: Settings) -> None:
        self.quota = quota
        self._available = quota * (1 - settings.other)
        self._window = settings.window_s
        self._charges: deque[Charge] = deque()

    def remaining(self, now: float) -> float:
        while self._charges and self._charges[0].at + self._window <= now:
            self._charges.popleft()
        return self._available - sum(charge.units for charge in self._charges)

    def delay(self, units: int, now: float) -> float:
        free, until = self.remaining(now), now
        for charge in self._charges:
            if free >= units:
                break
            free, until = free + charge.units, charge.at + self._window
        return until - now if free >= units else self._window

    def add(self, charge: Charge) -> None:
        self._charges.append(charge)

    def correct(self, charge: Charge, units: int, now: float) -> None:
        charge.units = units


class Bucket:
    """Holds at most the quota, and refills it in one window."""

    def __init__(self, quota: int, settings: Settings) -> None:
        self.quota = quota
        self._rate = quota * (1 - settings.other) / settings.window_s
        self._level = float(quota)
        self._at = 0.0

    def remaining(self, now: float) -> float:
        self._level = min(self.quota, self._level + (now - self._at) * self._rate)
        self._at = now
        return self._level

    def delay(self, units: int, now: float) -> float:
        return max(0, units - self.remaining(now)) / self._rate

    def add(self, charge: Charge) -> None:
        self._level = self.remaining(charge.at) - charge.units

    def correct(self, charge: Charge, units: int, now: float) -> None:
        self._level = self.remaining(now) + charge.units - units


class Account:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.random = random.Random(settings.seed)
        self.counts: Json = {"requests": 0, "rejected": 0, "proxied": 0, "active": 0, "charges": [], "last": None}
        self._limits: dict[str, Window | Bucket] = {}
        self.started: float | None = None

    def now(self) -> float:
        return 0 if self.started is None else time.monotonic() - self.started

    def limits(self, api: str) -> dict[str, Window | Bucket]:
        if not self._limits:
            algorithm = self.settings.algorithm or ("bucket" if api == "anthropic" else "window")
            for name, quota in (self.settings.limits or DEFAULT_LIMITS[api]).items():
                self._limits[name] = (Bucket if algorithm == "bucket" else Window)(quota, self.settings)
        return self._limits

    def headers(self, api: str) -> Json:
        headers: Json = {}
        for name, limit in self.limits(api).items():
            remaining = max(0, int(limit.remaining(self.now())))
            if api == "openai":
                headers[f"x-ratelimit-limit-{name}"] = limit.quota
                headers[f"x-ratelimit-remaining-{name}"] = remaining
            elif api == "anthropic":
                prefix = "anthropic-ratelimit-" + (f"{name}-tokens" if name in ("input", "output") else name)
                headers[f"{prefix}-limit"] = limit.quota
                headers[f"{prefix}-remaining"] = remaining if name == "requests" else round(remaining, -3)
        return headers

    def output_tokens(self, maximum: int, stream: bool) -> int:
        if self.settings.output is not None:
            tokens = self.settings.output
        elif stream:
            tokens = math.ceil(self.random.lognormvariate(5.6, 0.9))
        else:
            tokens = self.random.randint(100, max(100, maximum or 500))
        return min(tokens, maximum or LONGEST_OUTPUT)


def costs(prompt: int, output: int) -> dict[str, int]:
    return {"requests": 1, "tokens": prompt + output, "input": prompt, "output": output}


def prompt_bytes(value: Any) -> int:
    if isinstance(value, dict):
        return sum(prompt_bytes(value.get(key)) for key in ("messages", "contents", "content", "parts", "text"))
    if isinstance(value, list):
        return sum(map(prompt_bytes, value))
    return len(value.encode()) if isinstance(value, str) else 0


def event(data: Json) -> str:
    name = f"event: {data['type']}\n" if "type" in data else ""
    return f"{name}data: {json.dumps(data)}\n\n"


def openai_reply(request: Json, texts: list[str], prompt: int, output: int) -> tuple[Json, list[str]]:
    """Return a response both as one body and as the parts of a stream, like the two functions below."""
    head = {"id": "chatcmpl-1", "created": 1, "model": request.get("model")}
    usage = {"prompt_tokens": prompt, "completion_tokens": output, "total_tokens": prompt + output}
    choice = {"index": 0, "message": {"role": "assistant", "content": "".join(texts)}, "finish_reason": "stop"}
    chunk = {**head, "object": "chat.completion.chunk"}
    parts = [event({**chunk, "choices": [{"index": 0, "delta": {"role": "assistant", "content": t}}]}) for t in texts]
    end = event({**chunk, "choices": [{"index": 0, "delta": {}, "finish_reason": "stop"}]})
    if (request.get("stream_options") or {}).get("include_usage"):
        end += event({**chunk, "choices": [], "usage": usage})
    body = {**head, "object": "chat.completion", "choices": [choice], "usage": usage}
    return body, [*parts, end + "data: [DONE]\n\n"]


def anthropic_reply(request: Json, texts: list[str], prompt: int, output: int) -> tuple[Json, list[str]]:
    head = {"id": "msg_1", "type": "message", "role": "assistant", "model": request.get("model")}
    stop = {"stop_reason": "end_turn", "stop_sequence": None}
    empty: Json = {**head, "content": [], "usage": {"input_tokens": prompt, "output_tokens": 1}}
    start = event({"type": "message_start", "message": empty})
    start += event({"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}})
    parts = [
        event({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": t}}) for t in texts
    ]
    end = event({"type": "content_block_stop", "index": 0})
    end += event({"type": "message_delta", "delta": stop, "usage": {"output_tokens": output}})
    usage = {"input_tokens": prompt, "output_tokens": output}
    body = {**head, **stop, "content": [{"type": "text", "text": "".join(texts)}], "usage": usage}
    return body, [start + parts[0], *parts[1:], end + event({"type": "message_stop"})]


def gemini_reply(request: Json, texts: list[str], prompt: int, output: int) -> tuple[Json, list[str]]:
    def candidates(text: str) -> Json:
        return {"candidates": [{"content": {"role": "model", "parts": [{"text": text}]}}]}

    usage = {"promptTokenCount": prompt, "candidatesTokenCount": output, "totalTokenCount": prompt + output}
    end = event({**candidates(""), "usageMetadata": usage})
    return {**candidates("".join(texts)), "usageMetadata": usage}, [*(event(candidates(t)) for t in texts), end]


REPLIES = {"openai": openai_reply, "anthropic": anthropic_reply, "gemini": gemini_reply}
ENDPOINTS = {"/chat/completions": "openai", "/messages": "anthropic", "enerateContent": "gemini"}


def rejection(api: str, seconds: int, oversized: bool) -> tuple[Json, Json]:
    """Return the extra headers and the body of a 429."""
    message = "Request too large for this account" if oversized else "Rate limit reached"
    headers = {} if oversized else {"retry-after": seconds}
    if api == "openai":
        return headers, {"error": {"message": message, "type": "tokens", "code": "rate_limit_exceeded"}}
    if api == "anthropic":
        return headers, {"type": "error", "error": {"type": "rate_limit_error", "message": message}}
    details = [{"violations": [{"quotaId": "GenerateRequestsPerMinute"}]}, {"retryDelay": f"{seconds}s"}]
    return {}, {"error": {"code": 429, "message": message, "status": "RESOURCE_EXHAUSTED", "details": details}}


class Connection:
    def __init__(self, accounts: dict[str, Account], reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        self._accounts = accounts
        self._reader = reader
        self._writer = writer

    async def serve(self) -> None:
        with contextlib.closing(self._writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                first, *lines = (await self._reader.readuntil(b"\r\n\r\n")).decode("latin-1").strip().split("\r\n")
                method, target, _ = first.split()
                headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
                body = (await self._read_body(headers)).decode(errors="replace")
                await self._route({"method": method, "target": target, "headers": headers, "body": body})
                await self._writer.drain()

    async def _read_body(self, headers: dict[str, str]) -> bytes:
        if headers.get("transfer-encoding") != "chunked":
            return await self._reader.readexactly(int(headers.get("content-length", 0)))
        body, size = b"", 1
        while size:
            size = int(await self._reader.readline(), 16)
            body += (await self._reader.readexactly(size + 2))[:-2]
        return body

    def _send_head(self, status: int, headers: Json) -> None:
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._writer.write(f"HTTP/1.1 {status} Mock\r\n{lines}\r\n".encode("latin-1"))

    def _send(self, status: int, headers: Json, body: Any, compress: bool = False) -> None:
        data = (body if isinstance(body, str) else json.dumps(body)).encode()
        if compress:
            data, headers = gzip.compress(data), {**headers, "content-encoding": "gzip"}
        self._send_head(status, {"content-type": "application/json", "content-length": len(data), **headers})
        self._writer.write(data)

    async def _route(self, request: Json) -> None:
        path = urlsplit(request["target"]).path
        name, _, rest = path[1:].partition("/")
        if name == "_accounts":
            return self._control(request, rest)

        account = self._accounts.setdefault(name, Account(Settings()))
        account.started = account.started or time.monotonic()
        account.counts["requests"] += 1
        account.counts["proxied"] += not request["target"].startswith("/")
        account.counts["last"] = request
        if account.settings.script:
            reply = account.settings.script.pop(0)
            return self._send(reply["status"], reply.get("headers", {}), reply.get("body", ""), account.settings.gzip)
        api = next((api for suffix, api in ENDPOINTS.items() if path.endswith(suffix)), None)
        if api is None or request["method"] != "POST":
            return self._send(200, {}, {"object": "list", "data": []})
        try:
            body = dict(json.loads(request["body"]))
        except (TypeError, ValueError):
            return self._send(400, {}, {"error": {"message": "The body is not a JSON object"}})
        account.counts["active"] += 1
        try:
            return await self._generate(account, api, body, bool(body.get("stream")) or ":stream" in path)
        finally:
            account.counts["active"] -= 1

    def _control(self, request: Json, name: str) -> None:
        if request["method"] == "PUT":
            try:
                self._accounts[name] = Account(Settings(**json.loads(request["body"] or "{}")))
            except (TypeError, ValueError) as error:
                return self._send(400, {}, {"error": str(error)})
        account = self._accounts.setdefault(name, Account(Settings()))
        return self._send(200, {}, {**account.counts, "now": account.now()})

    async def _generate(self, account: Account, api: str, body: Json, stream: bool) -> None:
        settings, limits, now = account.settings, account.limits(api), account.now()
        prompt = math.ceil(prompt_bytes(body) / settings.bytes_per_token)
        maximum = body.get("max_tokens") or body.get("max_completion_tokens")
        maximum = maximum or body.get("generationConfig", {}).get("maxOutputTokens") or 0
        reserved = costs(prompt, maximum)
        delay = max(limit.delay(reserved[name], now) for name, limit in limits.items())
        if settings.reject_after_s is not None and now >= settings.reject_after_s:
            delay = 1
        if delay > 0:
            account.counts["rejected"] += 1
            oversized = any(reserved[name] > limit.quota for name, limit in limits.items())
            headers, error = rejection(api, math.ceil(delay), oversized)
            return self._send(429, {**account.headers(api), **headers}, error)

        charges = {name: Charge(now, reserved[name]) for name in limits}
        for name, charge in charges.items():
            limits[name].add(charge)
        record = {"at": now, "input": prompt, "output": maximum}
        account.counts["charges"].append(record)
        headers = account.headers(api)

        output = account.output_tokens(maximum, stream)
        size = round(output * settings.bytes_per_token)
        text = ("abc " * size)[:size]
        texts = [text[size * n // STREAM_CHUNKS : size * (n + 1) // STREAM_CHUNKS] for n in range(STREAM_CHUNKS)]
        whole, parts = REPLIES[api](body, texts, prompt, output)
        duration = settings.latency_s + settings.token_s * output
        if stream:
            self._send_head(200, {**headers, "content-type": "text/event-stream", "transfer-encoding": "chunked"})
            for part in parts[:-1]:
                self._send_chunk(part)
                await self._writer.drain()
                await asyncio.sleep(duration / STREAM_CHUNKS)
        else:
            await asyncio.sleep(duration)

        if not settings.keeps:
            record["output"] = output
            for name, charge in charges.items():
                limits[name].correct(charge, costs(prompt, output)[name], account.now())
        if not stream:
            return self._send(200, headers, whole, settings.gzip)
        self._send_chunk(parts[-1])
        return self._send_chunk("")

    def _send_chunk(self, text: str) -> None:
        data = text.encode()
        self._writer.write(b"%x\r\n%s\r\n" % (len(data), data))


async def serve(port: int) -> None:
    accounts: dict[str, Account] = {}
    server = await asyncio.start_server(
        lambda reader, writer: Connection(accounts, reader, writer).serve(), "127.0.0.1", port, backlog=1024
    )
    print(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=0, help="default: a free port")
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(serve(parser.parse_args().port))
