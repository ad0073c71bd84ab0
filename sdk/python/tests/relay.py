"""TCP servers on loopback that stand between a client and a node: a relay with a delay, and an HTTP proxy."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from urllib.parse import urlsplit


class Relay:
    """Forwards connections to a node, and delays its responses. With ``is_proxy`` it expects an HTTP proxy request first."""

    def __init__(self, node, delay=0.0, is_proxy=False):
        self._port, self._delay, self._is_proxy = urlsplit(node).port, delay, is_proxy
        self._writers = set()
        self.connections = 0
        self.first_lines = []
        started = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve(started)), daemon=True)
        self._thread.start()
        started.wait()
        self.url = f"{'http' if is_proxy else urlsplit(node).scheme}://127.0.0.1:{self.port}"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._loop.call_soon_threadsafe(self._stopped.set)
        self._thread.join()

    def close_connections(self):
        asyncio.run_coroutine_threadsafe(self._close_connections(), self._loop).result()

    async def _close_connections(self):
        for writer in self._writers:
            writer.transport.abort()
        while self._writers:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async def _serve(self, started):
        self._loop, self._stopped = asyncio.get_running_loop(), asyncio.Event()
        server = await asyncio.start_server(self._link, "127.0.0.1", 0, backlog=2048)
        self.port = server.sockets[0].getsockname()[1]
        started.set()
        await self._stopped.wait()
        server.close()
        await self._close_connections()

    async def _link(self, reader, writer):
        self.connections += 1
        self._writers.add(writer)
        try:
            node_reader, node_writer = await asyncio.open_connection("127.0.0.1", self._port)
            if self._is_proxy:
                head = await reader.readuntil(b"\r\n\r\n")
                self.first_lines.append(head.partition(b"\r\n")[0].decode())
                if head.startswith(b"CONNECT"):
                    writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
                else:
                    node_writer.write(head)
            await asyncio.gather(self._pump(reader, node_writer, 0), self._pump(node_reader, writer, self._delay))
        finally:
            writer.transport.abort()
            self._writers.discard(writer)

    async def _pump(self, source, sink, delay):
        with contextlib.suppress(OSError):
            while data := await source.read(1 << 20):
                await asyncio.sleep(delay)
                sink.write(data)
        sink.close()
