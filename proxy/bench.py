"""Measures the overhead of `ratequeue proxy` beside a direct connection, all on loopback. Linux only.

    python3 proxy/bench.py target/release/ratequeue

It starts a node, a proxy and an upstream that responds at once, and reports:

- the median latency of a request: direct, of an acquire alone, and through the proxy;
- the time from the upstream's write of a stream chunk to its arrival, direct and through the proxy;
- the proxy's peak memory with many open streams.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import re
import resource
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/testnet"))

from launcher import running, serve

PATH = "/v1/chat/completions"
CHAT = {"model": "m", "max_tokens": 500, "messages": [{"role": "user", "content": "abcd" * 500}]}
USAGE = {"prompt_tokens": 500, "completion_tokens": 300}
REPLY = json.dumps({"choices": [{"message": {"content": "abcd" * 300}}], "usage": USAGE}).encode()
EVENT = b'data: {"choices": [{"index": 0, "delta": {"content": "abcd"}}]}\n\n'
HEAD = b"HTTP/1.1 200 OK\r\nx-ratelimit-remaining-tokens: 1000000000\r\n"
LIMITS = {"tpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 10**9, "window_ms": 60_000}}
WARM_UP = 100
SETTLE_S = 0.005
"""Pause between samples, so that the release of one request does not delay the next acquire."""


async def read_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"content-length: (\d+)", head)
    return head, await reader.readexactly(int(length[1]) if length else 0)


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def open(cls, port: int) -> Connection:
        return cls(*await asyncio.open_connection("127.0.0.1", port))

    async def request(self, path: str, body: object, method: str = "POST") -> tuple[float, bytes]:
        """Returns the milliseconds until the response, or until the head of a stream, and the body."""
        data = json.dumps(body).encode()
        head = f"{method} {path} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {len(data)}\r\n\r\n"
        began = time.perf_counter()
        self.writer.write(head.encode() + data)
        status, reply = await read_message(self.reader)
        if not status.startswith(b"HTTP/1.1 2"):
            raise SystemExit(f"{method} {path} failed: {status + reply!r}")
        return (time.perf_counter() - began) * 1000, reply


class Upstream:
    def __init__(self) -> None:
        self.streams: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        ended = (asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError)
        with contextlib.closing(writer), contextlib.suppress(*ended):
            while True:
                _, body = await read_message(reader)
                if b'"stream"' in body:
                    writer.write(HEAD + b"content-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n")
                    self.streams.append(writer)
                else:
                    writer.write(HEAD + b"content-length: %d\r\n\r\n%s" % (len(REPLY), REPLY))

    async def open_stream(self, port: int) -> tuple[Connection, asyncio.StreamWriter]:
        client = await Connection.open(port)
        await client.request(PATH, {**CHAT, "stream": True})
        return client, self.streams.pop()


async def chunk_delay(client: Connection, source: asyncio.StreamWriter) -> float:
    """Sends one chunk and waits for it, so a proxy that waits for more data would time out."""
    began = time.perf_counter()
    source.write(b"%x\r\n%s\r\n" % (len(EVENT), EVENT))
    await client.reader.readuntil(EVENT)
    return (time.perf_counter() - began) * 1000


def peak_memory(pid: int) -> int:
    return int(re.findall(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())[0]) * 1024


def show(name: str, samples: list[float]) -> float:
    median, p99 = statistics.median(samples), statistics.quantiles(samples, n=100)[98]
    print(f"{name:<28} median {median:7.3f} ms   p99 {p99:7.3f} ms")
    return median


async def measure_latency(node: Connection, direct: Connection, proxied: Connection, count: int) -> None:
    samples: dict[str, list[float]] = {"direct": [], "acquire alone": [], "through the proxy": []}
    for _ in range(WARM_UP + count):
        samples["direct"].append((await direct.request(PATH, CHAT))[0])
        await asyncio.sleep(SETTLE_S)
        took, lease = await node.request("/v1/resources/r/acquire", {"load": {"input": 500, "output": 500}})
        samples["acquire alone"].append(took)
        await node.request(f"/v1/leases/{json.loads(lease)['id']}/release", {})
        await asyncio.sleep(SETTLE_S)
        samples["through the proxy"].append((await proxied.request(PATH, CHAT))[0])
        await asyncio.sleep(SETTLE_S)
    alone, acquire, through = (show(f"request, {name}", each[WARM_UP:]) for name, each in samples.items())
    print(f"added beyond the acquire     median {through - acquire - alone:7.3f} ms")


async def measure_streams(upstream: Upstream, ports: dict[str, int], pid: int, options: argparse.Namespace) -> None:
    pairs = {name: await upstream.open_stream(port) for name, port in ports.items()}
    delays: dict[str, list[float]] = {name: [] for name in ports}
    for _ in range(options.samples):
        for name, pair in pairs.items():
            delays[name].append(await chunk_delay(*pair))
    for name, each in delays.items():
        show(f"chunk, {name}", each)

    streams = [await upstream.open_stream(ports["through the proxy"]) for _ in range(options.streams)]
    for _ in range(20):
        await asyncio.gather(*(chunk_delay(*pair) for pair in streams))
    print(f"peak resident memory with {len(streams)} open streams: {peak_memory(pid) / 1e6:.0f} MB")
    for client, _ in [*streams, *pairs.values()]:
        client.writer.close()


async def main(options: argparse.Namespace) -> None:
    upstream = Upstream()
    server = await asyncio.start_server(upstream.serve, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    with contextlib.ExitStack() as stack:
        data = stack.enter_context(tempfile.TemporaryDirectory())
        node_port = stack.enter_context(serve(options.binary, Path(data), env={"RATEQUEUE_LOG": "warn"})).port
        node = await Connection.open(node_port)
        await node.request("/v1/resources/r", {"limits": LIMITS}, "PUT")
        flags = f"proxy --listen 127.0.0.1:0 --upstream http://127.0.0.1:{port} --resource r".split()
        env = {"RATEQUEUE_URL": f"http://127.0.0.1:{node_port}"}
        pid, line = stack.enter_context(running([options.binary, *flags], until="\n", env=env, stop=signal.SIGKILL))
        proxy_port = int(re.findall(r"127\.0\.0\.1:(\d+)", line)[0])

        await measure_latency(node, await Connection.open(port), await Connection.open(proxy_port), options.samples)
        await measure_streams(upstream, {"direct": port, "through the proxy": proxy_port}, pid, options)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the ratequeue binary")
    parser.add_argument("--samples", type=int, default=1000)
    parser.add_argument("--streams", type=int, default=1000)
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    asyncio.run(asyncio.wait_for(main(parser.parse_args()), 600))
