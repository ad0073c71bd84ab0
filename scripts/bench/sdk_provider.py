"""The provider of sdk_calls.py. It repeats one prepared response, so that it takes little CPU time from the callers."""

from __future__ import annotations

import gzip
import json
import time
import zlib
from collections.abc import Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from sdk_shapes import Exchange

# No call waits for these quotas, which are per minute.
REQUESTS, TOKENS = 60_000_000, 600_000_000_000

dump = partial(json.dumps, separators=(",", ":"))


class Provider(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.served = 0
        self.headers: dict[str, object] = {}
        self.body = b""
        self.is_anthropic = False

    def prepare(self, exchange: Exchange, is_compressed: bool) -> None:
        self.is_anthropic = exchange.api == "anthropic"
        if isinstance(exchange.response, dict):
            body = dump(exchange.response).encode()
            self.body = gzip.compress(body, 1) if is_compressed else body
            self.headers = {"content-type": "application/json", "content-length": len(self.body)}
        else:
            if self.is_anthropic:
                events = [f"event: {each['type']}\ndata: {dump(each)}\n\n".encode() for each in exchange.response]
            else:
                events = [f"data: {each}\n\n".encode() for each in [*map(dump, exchange.response), "[DONE]"]]
            chunks = [*(compress_each(events) if is_compressed else events), b""]
            self.body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks)
            self.headers = {"content-type": "text/event-stream", "transfer-encoding": "chunked"}
        if is_compressed:
            self.headers["content-encoding"] = "gzip"

    def quota_headers(self) -> Iterator[tuple[str, object]]:
        name = "anthropic-ratelimit-{unit}-{part}" if self.is_anthropic else "x-ratelimit-{part}-{unit}"
        reset = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()) if self.is_anthropic else "6ms"
        for unit, quota in (("requests", REQUESTS), ("tokens", TOKENS)):
            for part, value in (("limit", quota), ("remaining", quota - 1), ("reset", reset)):
                yield name.format(unit=unit, part=part), value


def compress_each(events: list[bytes]) -> Iterator[bytes]:
    compressor = zlib.compressobj(1, wbits=16 + zlib.MAX_WBITS)
    for event in events:
        yield compressor.compress(event) + compressor.flush(zlib.Z_SYNC_FLUSH)
    yield compressor.flush()


class Handler(BaseHTTPRequestHandler):
    server: Provider
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    # A small response leaves in one write.
    wbufsize = 1 << 16

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.server.served += 1
        self.send_response(200)
        for name, value in (*self.server.headers.items(), *self.server.quota_headers()):
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(self.server.body)

    def log_message(self, format: str, *args: object) -> None:
        pass
