"""The client under fork, spawn, pickling, uvloop, gevent and gunicorn."""

from __future__ import annotations

import asyncio
import copy
import os
import pickle
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable

import cloudpickle
import httpx
import pytest
import uvloop
from nodes import TlsNode
from opentelemetry.sdk.trace import TracerProvider

import ratequeue
import ratequeue.aio as rq
from ratequeue.testing import Node

Make = Callable[..., str]
SLOTS: ratequeue.ResourceSettings = {"limits": {"slots": {"kind": "concurrency", "quota": 40}}}


def test_a_forked_child_cannot_use_an_inherited_lease(client: ratequeue.Client, make: Make) -> None:
    name = make(slots=1)
    with client.acquire(name) as lease:
        child = os.fork()
        if child == 0:
            status = 1
            try:
                for use in (lease.extend, lease.check, lambda: lease.report(1)):
                    with pytest.raises(ratequeue.LeaseLost, match="parent process"):
                        use()
                lease.throttled(60)
                lease.release_soon()
                assert (lease.expires_in, repr(lease).endswith("inherited>")) == (0, True)
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0
        lease.extend()
        stats = client.stats(name)
        assert stats["held"] == 1
        assert "paused" not in stats


def test_a_forked_child_reads_the_token_of_a_lease_that_was_held_at_the_fork(
    client: ratequeue.Client, make: Make
) -> None:
    name = make(slots=3)
    with client.acquire(name) as released:
        pass
    with client.acquire(name) as held, client.acquire(name) as lost:
        token = held.fencing_token
        lost.lost.set()
        child = os.fork()
        if child == 0:
            status = 1
            try:
                # The parent renews the lease, so the child's copy of the deadline says nothing.
                held._state.valid_until = 0.0
                assert held.fencing_token == token
                for ended, why in ((released, "was released"), (lost, "is lost")):
                    with pytest.raises(ratequeue.LeaseLost, match=why):
                        _ = ended.fencing_token
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0


@pytest.mark.simulated
@pytest.mark.parametrize("clone", [copy.copy, copy.deepcopy, lambda thing: pickle.loads(pickle.dumps(thing))])
def test_a_copied_client_uses_the_same_node(
    ratequeue_node: Node, make: Make, clone: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = make(slots=1)
    monkeypatch.setenv("RATEQUEUE_URL", ratequeue_node.url)
    options: dict[str, Any] = {"on_unavailable": ratequeue.local(0.5), "tracer": TracerProvider().get_tracer("test")}
    blocking, asynchronous = ratequeue.Client(**options), rq.AsyncClient(**options)
    monkeypatch.setenv("RATEQUEUE_URL", "http://127.0.0.1:1")

    async def acquire() -> None:
        async with clone(asynchronous) as copied, copied.acquire(name) as lease:
            assert not lease.degraded

    with blocking, blocking.acquire(name) as held:
        with clone(blocking) as copied, copied.try_acquire(name) as second:
            assert second is None
            assert copied._core.settings.on_unavailable == ratequeue.local(0.5)
        resources = clone(blocking.resources)
        assert resources.get(name)["name"] == name
        resources._client.close()
        held.check()
    asyncio.run(acquire())


def test_a_decorated_function_runs_in_another_process(
    client: ratequeue.Client, make: Make, ratequeue_node: Node
) -> None:
    name = make(slots=1)
    decorators = [client.limited(name), ratequeue.limited(name, base_url=ratequeue_node.url)]
    functions = [decorate(lambda: ratequeue.current_lease().resource) for decorate in decorators]
    program = "import pickle, sys; print(*(function() for function in pickle.load(sys.stdin.buffer)))"
    output = subprocess.check_output([sys.executable, "-c", program], input=cloudpickle.dumps(functions), timeout=60)
    assert output.decode().split() == [name, name]


def test_pickling_keeps_a_key_file_out_and_rejects_an_ssl_context(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("hidden")
    assert b"hidden" not in pickle.dumps(ratequeue.Client("127.0.0.1:1", api_key=f"@{tmp_path}/key"))
    client = ratequeue.Client("127.0.0.1:1", verify=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    assert repr(copy.deepcopy(client)) == "<Client of https://127.0.0.1:1>"
    with pytest.raises(TypeError, match="pass ca instead"):
        pickle.dumps(client)


@pytest.mark.simulated
def test_uvloop_notices_every_lost_lease(own_node: Node) -> None:
    async def run() -> None:
        async with rq.AsyncClient(own_node.url) as client:
            await client.resources.put("r", SLOTS)
            leases = [await client.acquire("r", ttl=2 + n * 0.0173).open() for n in range(40)]
            own_node.suspend()
            try:
                await asyncio.wait_for(asyncio.gather(*(lease.lost.wait() for lease in leases)), 10)
            finally:
                own_node.resume()
                await asyncio.gather(*(lease.release() for lease in leases))

    uvloop.run(run())


PATCHED_LATE = """
import os, signal, sys, warnings
warnings.simplefilter("ignore")
import ratequeue
client = ratequeue if "shared" in sys.argv else ratequeue.Client()
if "used" in sys.argv:
    client.acquire("r").open().release()
if "forked" in sys.argv and os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
signal.alarm(30)
from gevent import monkey
monkey.patch_all()
import gevent
def work():
    with client.acquire("r") as lease:
        gevent.sleep(0.05)
        lease.extend()
    return 1
print(sum(job.get() for job in [gevent.spawn(work) for _ in range(4)]))
"""


def environment(node: TlsNode) -> dict[str, str]:
    return {**os.environ, "RATEQUEUE_URL": node.url, "RATEQUEUE_CA": str(node.ca)}


@pytest.mark.parametrize(
    "before",
    [
        "created",
        "used",
        *(pytest.param(words, marks=pytest.mark.slow) for words in ("used forked", "shared used forked")),
    ],
)
def test_gevent_can_patch_after_the_client_exists(tls_node: TlsNode, before: str) -> None:
    with ratequeue.Client(tls_node.url, ca=tls_node.ca) as client:
        client.resources.put("r", SLOTS)
    command = [sys.executable, "-c", PATCHED_LATE, *before.split()]
    done = subprocess.run(command, env=environment(tls_node), capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.stderr) == ("4\n", "")


def test_a_process_that_gevent_has_patched_exits_quietly() -> None:
    program = "from gevent import monkey; monkey.patch_all(); import ratequeue"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


APP = """
import time, ratequeue
client = ratequeue.Client()
client.acquire("web").open().release()
def app(environ, start_response):
    with client.acquire("web", ttl=15, timeout=60) as lease:
        first_expiry = time.monotonic() + lease.expires_in
        while time.monotonic() + lease.expires_in < first_expiry + 1:
            time.sleep(0.1)
        lease.check()
    start_response("200 OK", [])
    return [b"ok"]
"""


@pytest.mark.slow
def test_gunicorn_with_gevent_and_preload_renews_leases(tls_node: TlsNode, tmp_path: Path) -> None:
    with ratequeue.Client(tls_node.url, ca=tls_node.ca) as client:
        client.resources.put("web", {"limits": {"slots": {"kind": "concurrency", "quota": 2}}})
    (tmp_path / "web.py").write_text(APP)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, fd = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        options = ["-k", "gevent", "--preload", "--no-control-socket", "-b", f"fd://{fd}"]
        command = [sys.executable, "-m", "gunicorn", "web:app", *options]
        with subprocess.Popen(command, cwd=tmp_path, env=environment(tls_node), pass_fds=[fd]) as server:
            try:
                with ThreadPoolExecutor(4) as threads:
                    bodies = list(threads.map(lambda _: httpx.get(url, timeout=60, trust_env=False).text, range(4)))
            finally:
                server.terminate()
    assert bodies == ["ok"] * 4
