"""A local stand-in for the OpenAI, Azure, Anthropic, Gemini and GitHub APIs that enforces its own rate limits.

    python3 mock_provider.py [--port N]     # listens on 127.0.0.1 and prints its URL

The first path segment names an account with its own limits and counts, so an SDK's base URL is URL/ACCOUNT/v1 for
OpenAI and URL/ACCOUNT for the others. Other paths of an account return an empty list.

    PUT /_accounts/ACCOUNT    create or reset the account; the body has fields of Settings
    GET /_accounts/ACCOUNT    {"requests", "rejected", "proxied", "active", "now", "charges", "bill", "last", ...}

An unknown account is created with the default settings, and counts as its provider does. provider_mock/settings.py
describes both. They follow the providers' documentation and recorded responses, never RateQueue's own rules, so that
a test can show where the two differ.

"charges" lists what each admitted request was charged, as {"at", "requests", "tokens", "input", "output"}, with times
in seconds since the account's first request. Its "produced" has the part that was charged after arrival, as
[time, output tokens]. "last" is the latest request as {"method", "target", "headers", "body", "sha256"}.
"bill" lists each admitted request for a model with prices: its "model", "user", tokens and exact decimal "cost".
"strays" counts the random rejections among "rejected". "accepted" has the Unix time of each admitted job, by its id.
A request for an absolute URL is served like any other and counted as "proxied"; nothing is ever forwarded.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import contextlib
import gzip
import hashlib
import json
import time
from typing import Any
from urllib.parse import urlsplit

from provider_mock.account import Account, Rejection
from provider_mock.feedback import github_headers, limit_headers, rejection_reply
from provider_mock.replies import REPLIES
from provider_mock.settings import Json, Settings

STREAM_CHUNKS = 4
ENDPOINTS = {
    "/chat/completions": "openai",
    "/fim/completions": "openai",
    "/agents/completions": "openai",
    "/responses": "responses",
    "/embeddings": "embeddings",
    "/messages": "anthropic",
    "awPredict": "anthropic",
    "enerateContent": "gemini",
}
EMPTY_LIST = {"object": "list", "data": []}
GITHUB_ERROR = {"message": "API rate limit exceeded"}


def provider_of(path: str) -> str | None:
    provider = next((provider for suffix, provider in ENDPOINTS.items() if path.endswith(suffix)), None)
    return "azure" if provider == "openai" and "/openai/deployments/" in path else provider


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
                body = await self._read_body(headers)
                content = {"body": body.decode(errors="replace"), "sha256": hashlib.sha256(body).hexdigest()}
                await self._route({"method": method, "target": target, "headers": headers, **content})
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
            return await self._play(account.settings.script.pop(0), account.settings.gzip)
        provider = provider_of(path)
        if provider is None or request["method"] != "POST":
            return self._list(account, rest)
        try:
            body = dict(json.loads(request["body"]))
        except (TypeError, ValueError):
            return self._send(400, {}, {"error": {"message": "The body is not a JSON object"}})
        account.counts["active"] += 1
        try:
            return await self._generate(account, provider, body, bool(body.get("stream")) or ":stream" in path)
        finally:
            account.counts["active"] -= 1

    async def _play(self, reply: Json, compress: bool) -> None:
        """Send one entry of a script."""
        if "chunks" not in reply and "end" not in reply:
            return self._send(reply["status"], reply.get("headers", {}), reply.get("body", ""), compress)
        if "status" in reply:
            self._send_head(reply["status"], {**reply.get("headers", {}), "transfer-encoding": "chunked"})
        for chunk in reply.get("chunks", ()):
            data = base64.b64decode(chunk["base64"]) if "base64" in chunk else chunk["text"].encode()
            self._send_chunk(data * chunk.get("times", 1))
            await self._writer.drain()
        if "end" not in reply:
            return self._send_chunk("")
        if reply["end"] == "hang":
            await self._reader.read()
        raise ConnectionAbortedError

    def _control(self, request: Json, name: str) -> None:
        if request["method"] == "PUT":
            try:
                self._accounts[name] = Account(Settings(**json.loads(request["body"] or "{}")))
            except (TypeError, ValueError) as error:
                return self._send(400, {}, {"error": str(error)})
        account = self._accounts.setdefault(name, Account(Settings()))
        return self._send(200, {}, {**account.counts, "bill": account.bill, "now": account.now()})

    def _list(self, account: Account, path: str) -> None:
        if not account.settings.github:
            return self._send(200, {}, EMPTY_LIST)
        resource = "search" if path.startswith("search/") else "core"
        status, body = (200, EMPTY_LIST) if account.admit_github(resource) else (403, GITHUB_ERROR)
        return self._send(status, github_headers(account, resource), body)

    async def _generate(self, account: Account, provider: str, body: Json, stream: bool) -> None:
        if status := account.error_status():
            kind = "invalid_request_error" if status == 400 else "api_error"
            return self._send(status, {}, {"type": "error", "error": {"type": kind, "message": "The request failed"}})
        admission = account.admit(provider, body, stream)
        if isinstance(admission, Rejection):
            return self._send(admission.status, *rejection_reply(account, provider, admission))

        settings, output = account.settings, admission.usage.output
        headers = limit_headers(account, provider, stream)
        if settings.processing_ms:
            headers["openai-processing-ms"] = round(settings.latency_s * 1000)
        size = round(output * settings.bytes_per_token)
        text = ("abc " * size)[:size]
        texts = [text[size * n // STREAM_CHUNKS : size * (n + 1) // STREAM_CHUNKS] for n in range(STREAM_CHUNKS)]
        whole, parts = REPLIES[provider](body, texts, admission.usage)
        if stream:
            self._send_head(200, {**headers, "content-type": "text/event-stream", "transfer-encoding": "chunked"})
        for n, part in enumerate(parts[:-1]):
            if stream:
                self._send_chunk(part)
                await self._writer.drain()
            await asyncio.sleep((settings.latency_s + settings.token_s * output) / STREAM_CHUNKS)
            account.produce(admission, output * (n + 1) // STREAM_CHUNKS - output * n // STREAM_CHUNKS)
        if not stream:
            return self._send(200, headers, whole, settings.gzip)
        self._send_chunk(parts[-1])
        return self._send_chunk("")

    def _send_chunk(self, part: str | bytes) -> None:
        data = part.encode() if isinstance(part, str) else part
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
