"""One interface to the HTTP libraries that the package limits."""

import base64
import importlib
from collections.abc import AsyncIterator
from typing import Any

from messages import Json
from runtimes import items, settled

_CLASSES = {"httpx": ("httpx", "Client"), "async-httpx": ("httpx2", "AsyncClient"), "requests": ("requests", "Session")}


class Http:
    installation: Any

    def __init__(self, library: str) -> None:
        self._library = library
        module, name = _CLASSES[library]
        # Loading the system's certificates would take longer than most cases. On the virtual clock, Ctrl-C interrupts
        # only a read that has a timeout.
        settings = {} if library == "requests" else {"verify": False, "timeout": 3600}
        self.client = getattr(importlib.import_module(module), name)(**settings)

    async def send(self, command: Json) -> "Response":
        text = command.get("text")
        body: Any = base64.b64decode(command["base64"]) if "base64" in command else text and text.encode()
        if command["streamed"]:
            body = items(iter([body])) if self._library == "async-httpx" else iter([body])
        method, url, headers = command["method"], command["url"], command["headers"]
        if self._library == "requests":
            response = self.client.request(method, url, headers=headers, data=body, stream=True)
            return Response(response, lambda: response.iter_content(None), response.close)
        request = self.client.build_request(method, url, headers=headers, content=body)
        response = await settled(self.client.send(request, stream=True, follow_redirects=True))
        if self._library == "httpx":
            return Response(response, response.iter_bytes, response.close)
        return Response(response, response.aiter_bytes, response.aclose)

    async def close(self) -> None:
        await settled(self.client.aclose() if self._library == "async-httpx" else self.client.close())


class Response:
    def __init__(self, response: Any, iterate: Any, close: Any) -> None:
        self.head = {"status": response.status_code, "headers": {k.lower(): v for k, v in response.headers.items()}}
        self._iterate, self._close = iterate, close
        self._chunks: AsyncIterator[bytes] | None = None

    async def read(self, until: str | None) -> bytes:
        self._chunks = self._chunks or items(self._iterate())
        body = bytearray()
        async for chunk in self._chunks:
            body += chunk
            if until and until.encode() in body:
                break
        return bytes(body)

    async def close(self) -> None:
        await settled(self._close())
