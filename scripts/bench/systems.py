"""Starts the servers that compare.py measures, each in new processes on loopback."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import clusters
import peers
from launcher import ROOT, Client, eventually, retry_until_ok
from peers import Server

READY_S = 60


def put_resource(url: str, name: str, body: dict[str, object]) -> None:
    """Creates a resource, and retries while the cluster has no leader or is below the feature level."""
    retry_until_ok(Client(url).request, "PUT", f"/v1/resources/{name}", body, transient=(409, 503))


@contextlib.contextmanager
def slower_fsync() -> Iterator[None]:
    """Adds 2 ms to every fsync of the processes that are started within."""
    with clusters.scratch() as directory:
        library = directory / "slow_fsync.so"
        source = Path(__file__).with_name("slow_fsync.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, source], check=True)
        with mock.patch.dict(os.environ, LD_PRELOAD=str(library)):
            yield


@contextlib.contextmanager
def ratequeue(binary: Path, grants: str, via_follower: bool = False) -> Iterator[Server]:
    """Runs three nodes with the resource `bench`, whose rate limit is never reached. Yields one of them."""
    with clusters.cluster(binary) as cluster:
        limits = {"rate": {"kind": "rate", "algorithm": "token_bucket", "quota": 10**9, "window_ms": 1_000}}
        leader = cluster.leader_url()
        # Through a follower, this would make it count as one with clients for the first seconds.
        put_resource(leader, "bench", {"limits": limits, "grants": grants})
        follower = next(url for place in cluster.places if (url := f"http://{place}") != leader)
        yield Server(follower if via_follower else leader, [cluster.pid])


@contextlib.contextmanager
def redis(replicas: int) -> Iterator[Server]:
    """Runs a primary and its replicas, all of which sync every write."""
    flags = ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]
    with contextlib.ExitStack() as stack:
        primary = stack.enter_context(peers.redis(*flags))
        port = primary.url.rpartition(":")[2]
        others = [stack.enter_context(peers.redis(*flags, "--replicaof", "127.0.0.1", port)) for _ in range(replicas)]
        for replica in others:
            _wait_for_replica(int(replica.url.rpartition(":")[2]))
        yield Server(primary.url, [pid for server in (primary, *others) for pid in server.pids])


def prefer_redis_8() -> str:
    """Puts Redis 8 from conda-forge on the PATH, if micromamba can install it. Returns the version in use."""
    prefix = ROOT / "target/tools/redis"
    if not (prefix / "bin/redis-server").exists() and shutil.which("micromamba"):
        channel = ["--override-channels", "--channel", "conda-forge"]
        command = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix), *channel, "redis-server=8"]
        subprocess.run(command, stdout=sys.stderr, check=False)
    os.environ["PATH"] = f"{prefix / 'bin'}{os.pathsep}{os.environ['PATH']}"
    return subprocess.check_output(["redis-server", "--version"], text=True).split()[2].removeprefix("v=")


def is_static(binary: Path) -> bool:
    """Returns true for a binary that `slower_fsync` cannot affect."""
    return "libc.so" not in subprocess.run(["ldd", binary], capture_output=True, text=True, check=False).stdout


def _wait_for_replica(port: int) -> None:
    """Waits until a replica follows its primary and has started its own log."""
    ready = (b"master_link_status:up", b"aof_enabled:1", b"aof_rewrite_in_progress:0", b"aof_rewrite_scheduled:0")

    def is_synchronized() -> bool:
        with socket.create_connection(("127.0.0.1", port), timeout=READY_S) as connection:
            connection.sendall(b"INFO\r\nQUIT\r\n")
            info = connection.makefile("rb").read()
        return all(line in info for line in ready)

    eventually(f"the Redis replica at port {port} is synchronized", is_synchronized, every_s=0.1)
