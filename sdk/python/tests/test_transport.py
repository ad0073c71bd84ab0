"""Connections of the blocking client, and of the asyncio client on both event loops, to real servers on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import os
import socket
import ssl
import threading
import time

import pytest
import uvloop
from cluster import nowhere
from relay import Relay

import ratequeue
from ratequeue._core.effects import Send
from ratequeue._core.settings import settings
from ratequeue._core.wire import release
from ratequeue._runtime import http1, pool
from ratequeue.aio import AsyncClient

SLOTS = {"limits": {"slots": {"kind": "concurrency", "quota": 8}}}
RUN = {"asyncio": asyncio.run, "uvloop": uvloop.run}


@pytest.fixture(params=["blocking", *RUN])
def stats(request):
    """Returns a function that reads stats with a new client, once more after each of the given steps."""

    def blocking(url, name, *steps, **options):
        with ratequeue.Client(url, **options) as client:
            results = [client.stats(name)]
            for step in steps:
                step()
                results.append(client.stats(name))
            return results

    async def on_loop(url, name, *steps, **options):
        async with AsyncClient(url, **options) as client:
            results = [await client.stats(name)]
            for step in steps:
                step()
                results.append(await client.stats(name))
            return results

    if request.param == "blocking":
        return blocking
    return lambda *args, **options: RUN[request.param](on_loop(*args, **options))


@pytest.fixture(scope="module")
def secured(tls_node):
    with ratequeue.Client(tls_node.url, ca=tls_node.ca) as client:
        client.resources.put("transport", SLOTS)
    return "transport"


@contextlib.contextmanager
def responding(*parts, then_close=False):
    """Runs a server that sends the same bytes after every request. Yields its URL and the requests of each connection."""
    connections = []

    def serve(connection, requests):
        with connection, contextlib.suppress(OSError):
            while request := connection.recv(65536):
                requests.append(request)
                for part in parts:
                    connection.sendall(bytes(part))
                    time.sleep(0.002)
                if then_close:
                    return

    def accept():
        with contextlib.suppress(OSError):
            while True:
                connection = listener.accept()[0]
                connections.append([])
                threading.Thread(target=serve, args=(connection, connections[-1]), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}", connections
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def nothing():
    pass


OK = b"HTTP/1.1 200 OK\r\n"
BODY = b'{"held":1}'
WHOLE = OK + b"Content-Length: 10\r\n\r\n" + BODY
ZIPPED = gzip.compress(BODY)
PADDED = BODY + b" " * 300_000
# The parts of a response, whether the server then closes, and the connections that two requests need.
FORMS = {
    "byte by byte": ([bytes([byte]) for byte in WHOLE], False, 1),
    "chunked": (
        [OK + b'Transfer-Encoding: chunked\r\n\r\n4\r\n{"he\r\n', b'6\r\nld":1}\r\n0\r\nA: b\r\n\r\n'],
        False,
        1,
    ),
    "interim response": ([b"HTTP/1.1 103 Early Hints\r\nContent-Encoding: gzip\r\n\r\n", WHOLE], False, 1),
    "gzip": ([OK + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n" % len(ZIPPED) + ZIPPED], False, 1),
    "large": ([OK + b"Content-Length: %d\r\n\r\n" % len(PADDED) + PADDED], False, 1),
    "until the end": ([b"HTTP/1.0 200 OK\r\n\r\n", BODY], True, 2),
    "connection: close": ([WHOLE.replace(OK, OK + b"Connection: close\r\n")], False, 2),
    "a second response": ([WHOLE + WHOLE.replace(b":1}", b":2}")], False, 2),
    "trailing garbage": ([WHOLE + b"garbage"], False, 2),
}


@pytest.mark.parametrize("form", FORMS)
def test_reads_every_form_of_response(stats, form):
    parts, then_close, count = FORMS[form]
    with responding(*parts, then_close=then_close) as (url, connections):
        assert stats(url, "r", nothing) == [{"held": 1}] * 2
        assert len(connections) == count


@pytest.mark.simulated
@pytest.mark.parametrize(
    ("sent", "message"),
    [
        (b"", "disconnected without sending a response"),
        (WHOLE[:25], "without sending a complete response"),
        (WHOLE[:-1], "without sending a complete response"),
        (OK + b"Transfer-Encoding: chunked\r\n\r\na\r\n" + BODY + b"\r\n", "without sending a complete response"),
        (b"-ERR unknown command\r\n", "not valid HTTP"),
        (WHOLE.replace(OK, OK + b"Content-Length: 9\r\n"), "not valid HTTP"),
        (OK + b"A: " + b"b" * 200_000, "too large"),
    ],
    ids=["nothing", "head", "body", "last chunk", "not HTTP", "two lengths", "endless header"],
)
def test_rejects_an_incomplete_or_invalid_response(stats, sent, message):
    with responding(sent, then_close=True) as (url, _), pytest.raises(ratequeue.Unavailable, match=message) as raised:
        stats(url, "r", retry_timeout=0.3)
    assert not raised.value.no_effect


@pytest.mark.simulated
def test_reports_a_closed_port_and_a_silent_server(stats):
    with pytest.raises(ratequeue.Unavailable, match=r"Cannot connect to .*: Connection refused\.") as raised:
        stats(nowhere(0).replace("127.0.0.1", "localhost"), "r", retry_timeout=0.5)
    assert raised.value.no_effect
    with responding() as (url, _), pytest.raises(ratequeue.Unavailable, match=r"No response from .*: timed out"):
        stats(url, "r", retry_timeout=0.3)


def test_sends_the_path_prefix_and_the_headers(stats):
    with responding(WHOLE) as (url, connections):
        stats(f"{url}/limiter", "a/b", api_key="dummy")
    first, *headers = connections[0][0].decode().split("\r\n")
    assert first == "GET /limiter/v1/resources/a%2Fb/stats HTTP/1.1"
    assert {f"host: {url.removeprefix('http://')}", "authorization: Bearer dummy"} <= set(headers)


@pytest.mark.parametrize("tls", [False, True])
def test_replaces_a_connection_that_was_closed_while_idle(stats, tls, ratequeue_node, make, tls_node, secured):
    node, name, options = (tls_node.url, secured, {"ca": tls_node.ca}) if tls else (ratequeue_node.url, make(), {})
    with Relay(node) as relay, Relay(node) as second:
        # The step blocks the event loop, which therefore has not seen the end of the connection.
        results = stats([relay.url, second.url], name, nothing, relay.close_connections, **options)
        assert [result["held"] for result in results] == [0, 0, 0]
        assert (relay.connections, second.connections) == (2, 0)


def test_verify_takes_what_httpx_takes(stats, tls_node, secured, monkeypatch):
    context = ssl.create_default_context(cafile=tls_node.ca)
    context.set_alpn_protocols(["h2", "http/1.1"])
    for verify in (False, context):
        assert stats(tls_node.url, secured, verify=verify)[0]["held"] == 0
    monkeypatch.setenv("SSL_CERT_FILE", str(tls_node.ca))
    assert stats(tls_node.url, secured)[0]["held"] == 0


@pytest.mark.simulated
def test_tls_errors_name_the_fix(stats, tls_node, ratequeue_node):
    with responding(WHOLE) as (plain, _):
        cases = [
            (tls_node.url, tls_node.other_ca, "RATEQUEUE_CA"),
            (plain.replace("http", "https"), tls_node.ca, "does not use TLS"),
        ]
        for url, ca, advice in cases:
            with pytest.raises(ratequeue.Unavailable, match=advice) as raised:
                stats(url, "r", ca=ca, retry_timeout=1)
            assert raised.value.no_effect


@pytest.mark.simulated
def test_checks_the_host_name(stats, tmp_path, tls_node):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(next(tls_node.ca.parent.glob("node*.crt")), next(tls_node.ca.parent.glob("node*.key")))

    def accept():
        while listener.fileno() >= 0:
            with contextlib.suppress(OSError):
                context.wrap_socket(listener.accept()[0], server_side=True).close()

    with socket.create_server(("127.0.0.77", 0)) as listener:
        listener.settimeout(0.2)
        threading.Thread(target=accept, daemon=True).start()
        with pytest.raises(ratequeue.Unavailable, match="Use an address that is in the node's certificate"):
            stats(f"https://127.0.0.77:{listener.getsockname()[1]}", "r", ca=tls_node.ca, retry_timeout=1)


def test_uses_a_proxy_only_if_it_is_an_argument(stats, ratequeue_node, make, tls_node, secured, monkeypatch):
    cases = [(ratequeue_node.url, make(), {}, "GET http://"), (tls_node.url, secured, {"ca": tls_node.ca}, "CONNECT ")]
    for node, name, options, start in cases:
        with Relay(node, is_proxy=True) as proxy:
            for variable in ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"):
                monkeypatch.setenv(variable, proxy.url)
            stats(node, name, **options)
            assert proxy.connections == 0
            assert stats(node, name, nothing, proxy=proxy.url, **options)[1]["held"] == 0
            assert [line.startswith(start) for line in proxy.first_lines] == [True]


@pytest.mark.parametrize("loop", RUN)
def test_a_cancelled_request_closes_its_connection(loop, tls_node):
    async def run(url, **options):
        async with AsyncClient(url, **options) as client:
            before = len(os.listdir("/proc/self/fd"))
            for turns in range(12):
                task = asyncio.create_task(client.stats("r"))
                for _ in range(turns):
                    await asyncio.sleep(0)
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
            for _ in range(12):
                await asyncio.sleep(0.005)
            # The loop itself may open a descriptor with its first connection.
            assert len(os.listdir("/proc/self/fd")) <= before + 1

    with socket.create_server(("127.0.0.1", 0), backlog=64) as silent:
        RUN[loop](run(f"http://127.0.0.1:{silent.getsockname()[1]}"))
        RUN[loop](run(f"https://127.0.0.1:{silent.getsockname()[1]}", ca=tls_node.ca))


@pytest.mark.parametrize("loop", RUN)
def test_tries_the_next_address_while_one_hangs(loop, ratequeue_node, make, monkeypatch):
    name, port = make(), int(ratequeue_node.url.rpartition(":")[2])

    async def run(hanging):
        found = [(socket.AF_INET, 0, 0, "", address) for address in (hanging, ("127.0.0.1", port))]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
        async with AsyncClient(f"http://localhost:{port}") as client:
            assert (await client.stats(name))["held"] == 0

    # A listener whose accept queue is full ignores further connections.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        RUN[loop](run(full.getsockname()))


@pytest.mark.simulated
@pytest.mark.parametrize("loop", RUN)
def test_connections_share_a_lookup_unless_it_hangs_or_has_failed(loop, ratequeue_node, make, monkeypatch):
    name, look_up, lookups, is_done = make(), socket.getaddrinfo, [], threading.Event()

    def resolve(host, port, **options):
        lookups.append(host)
        if len(lookups) == 1:
            raise socket.gaierror("no such host")
        if len(lookups) == 2:
            is_done.wait()
        return look_up("127.0.0.1", port, **options)

    async def run():
        async with AsyncClient(ratequeue_node.url.replace("127.0.0.1", "localhost")) as client:
            return await asyncio.gather(*(client.stats(name) for _ in range(30)))

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    try:
        assert [stats["held"] for stats in RUN[loop](run())] == [0] * 30
    finally:
        is_done.set()
    assert 3 <= len(lookups) < 60


def test_text_cannot_end_the_request_line_or_a_header(client, make):
    with pytest.raises(ratequeue.ConfigurationError, match="if-match"):
        client.resources.put(make(), SLOTS, if_version="1\r\nx: y")
    endpoint = http1.Endpoint("http://a", settings("http://a", None, 1, "deny", True, None))
    encoded = endpoint.encode(Send("http://a", release("g.1 \r\né", {}), 1.0))
    assert encoded.startswith(b"POST /v1/leases/g.1%20%0D%0A%C3%A9/release HTTP/1.1\r\n")


def test_ctrl_c_inside_the_parser_is_not_a_protocol_error():
    class Interrupted(http1.ResponseReader):
        def on_body(self, data):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        Interrupted().feed(WHOLE)


def test_a_connection_that_was_idle_for_too_long_is_not_used(stats, monkeypatch):
    with responding(WHOLE) as (url, connections):
        stats(url, "r", nothing, lambda: monkeypatch.setattr(pool, "IDLE_FOR", 0))
        assert list(map(len, connections)) == [2, 1]


@pytest.mark.simulated
def test_one_silent_connection_discards_the_idle_ones():
    async def run(url):
        async with AsyncClient(url, retry_timeout=2) as client:
            await asyncio.gather(*(client.stats("r") for _ in range(8)))
            response.clear()
            asyncio.get_running_loop().call_later(0.5, response.extend, WHOLE)
            await client.stats("r")

    response = bytearray(WHOLE)
    with responding(response) as (url, connections):
        asyncio.run(run(url))
        assert sorted(map(len, connections)) == [1] * 8 + [2]
