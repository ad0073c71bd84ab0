"""HTTP/1.1 without I/O: requests are encoded here, and responses are parsed by httptools, which wraps Node.js's parser.

The client needs little of HTTP: small bodies, one request at a time on a connection, no redirects and no cookies. A general
HTTP library takes several times as long per request as a node takes for a fast grant.
"""

from __future__ import annotations

import re
from typing import Callable, Optional
from urllib.parse import quote, urlsplit

import httptools

from .._core.effects import Send
from .._core.settings import Settings
from .._core.wire import DEADLINE_HEADER, Response
from ..errors import ConfigurationError

HEAD_BYTES_MAX = 100 << 10
RESPONSE_BYTES_MAX = 64 << 20
_HEADERS = {
    name.encode(): name
    for name in (
        "content-encoding",
        "content-length",
        "ratelimit",
        "ratelimit-policy",
        "ratequeue-leader",
        "retry-after",
        "transfer-encoding",
    )
}
"""The response headers that the client reads. Others are not decoded."""
_UNSAFE_IN_PATH = re.compile(r"[^!-~]")


class ProtocolError(Exception):
    """The peer sent no complete and valid response."""


class Endpoint:
    """The address of a node, and the encoder of requests to it."""

    def __init__(self, url: str, settings: Settings, on_connect: Callable[[float], None] = lambda _: None) -> None:
        parsed = urlsplit(url)
        self.on_connect = on_connect
        """Receives the seconds that each new connection took to open."""
        self.settings = settings
        self.is_tls = parsed.scheme == "https"
        self.host = parsed.hostname or ""
        self.port = parsed.port or (443 if self.is_tls else 80)
        self._netloc = parsed.netloc
        self._base = parsed.path.rstrip("/")
        self._common: tuple[Optional[str], str] = (None, "")
        """The API key, and the header lines that were built with it."""

    def encode(self, send: Send) -> bytes:
        """Returns a request as it is sent. Raises :class:`ConfigurationError` for an invalid header value."""
        request = send.request
        key, lines = self._common
        if not lines or key != self.settings.api_key.value:
            key = self.settings.api_key.value
            lines = "".join(f"{name}: {value}\r\n" for name, value in self.settings.headers.items())
            lines = f"host: {self._netloc}\r\n{lines}"
            self._common = key, lines
        for name, value in request.headers.items():
            if not (value.isascii() and value.isprintable()):
                raise ConfigurationError(f"cannot send a request to {send.url}: invalid {name} header {value!r}")
            lines += f"{name}: {value}\r\n"
        if send.call is not None:
            lines += f"{DEADLINE_HEADER}: {send.deadline_ms()}\r\n"

        path, body = request.path, request.body or b""
        if _UNSAFE_IN_PATH.search(path):
            # A lease id is whatever the peer sent.
            path = _UNSAFE_IN_PATH.sub(lambda unsafe: quote(unsafe[0], errors="replace"), path)
        if body or request.method not in ("GET", "DELETE"):
            lines += f"content-length: {len(body)}\r\n"
        return f"{request.method} {self._base}{path} HTTP/1.1\r\n{lines}\r\n".encode() + body


class ResponseReader:
    """Collects the responses on one connection. Call :meth:`expect` before each request."""

    def __init__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self.expect()

    def expect(self) -> None:
        self.is_reusable = False
        """True if the response is complete, and the connection may carry another request."""
        self._is_complete = False
        self._size = 0
        self._status = 0
        self._headers: dict[str, str] = {}
        self._body: list[bytes] = []

    def feed(self, data: bytes | memoryview) -> bool:
        """Parses received bytes, of which none mean the end of the stream. Returns True once the response is complete."""
        if not data:
            return self._finish()
        self._size += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserCallbackError as error:
            # The callbacks raise nothing themselves, so this is from a signal handler, such as KeyboardInterrupt.
            raise error.__context__ or error from None
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.is_reusable = False
            if not self._is_complete:
                raise ProtocolError(f"the response is not valid HTTP ({error})") from None
        if not self._is_complete and self._size > (RESPONSE_BYTES_MAX if self._status else HEAD_BYTES_MAX):
            raise ProtocolError("the response is too large")
        return self._is_complete

    def response(self, url: str, sent: float) -> Response:
        content = b"".join(self._body)
        self._body = []
        if "content-encoding" in self._headers:
            import httpx

            # Nodes do not compress, but a gateway may.
            encoding = [(b"content-encoding", self._headers["content-encoding"].encode("latin-1"))]
            try:
                content = httpx.Response(self._status, headers=encoding, content=content).content
            except httpx.DecodingError as error:
                raise ProtocolError(str(error)) from None
        return Response(url, self._status, self._headers, content, sent)

    def _finish(self) -> bool:
        if not self._size:
            raise ProtocolError("Server disconnected without sending a response.")
        if not self._status or "content-length" in self._headers or "transfer-encoding" in self._headers:
            raise ProtocolError("Server disconnected without sending a complete response.")
        # A body without a length ends with its connection.
        return True

    # The parser's callbacks. Whatever follows a complete response is ignored, and makes the connection unusable.

    def on_message_begin(self) -> None:
        self.is_reusable = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self._status and (known := _HEADERS.get(name.lower())):
            self._headers[known] = value.decode("latin-1").rstrip()

    def on_headers_complete(self) -> None:
        if not self._is_complete:
            self._status = self._parser.get_status_code()

    def on_body(self, data: bytes) -> None:
        if not self._is_complete:
            self._body.append(data)

    def on_message_complete(self) -> None:
        if self._status < 200:
            # An interim response, such as 103 Early Hints.
            self._status, self._headers = 0, {}
        elif not self._is_complete:
            self._is_complete = True
            self.is_reusable = self._parser.should_keep_alive()
