"""Starts the null server, Redis and etcd for the benchmarks, and times a sync."""
from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Iterator

from clusters import scratch
from launcher import free_ports, running, wait_for_port
from servers import cpu_s

_SYNCS = 200


@dataclass(frozen=True)
class Server:
    """A server that runs."""

    url: str
    pids: list[int]

    def cpu_s(self) -> float:
        return sum(map(cpu_s, self.pids))


@contextlib.contextmanager
def null(binary: Path) -> Iterator[Server]:
    with scratch() as folder, running([binary, "bench", "null"], folder, "http://") as (pid, said):
        yield Server(re.findall(r"http://[\d.:]+\d", said)[0], [pid])


@contextlib.contextmanager
def redis(*flags: str) -> Iterator[Server]:
    [port] = free_ports(1)
    command = ["redis-server", "--port", port, "--bind", "127.0.0.1", "--save", "", *flags]
    with scratch() as folder, running(command, folder, "Ready to accept connections") as (pid, _):
        yield Server(f"redis://127.0.0.1:{port}", [pid])


@contextlib.contextmanager
def etcd() -> Iterator[Server]:
    ports = free_ports(6)
    clients, peers = ports[:3], ports[3:]
    members = ",".join(f"m{number}=http://127.0.0.1:{port}" for number, port in enumerate(peers))

    def leader() -> str:
        said = subprocess.run(["etcdctl", "endpoint", "status", "--cluster", "-w", "json", f"--endpoints=127.0.0.1:{clients[0]}"],
                              env={**os.environ, "ETCDCTL_API": "3"}, check=True, capture_output=True, text=True).stdout
        return next(one["Endpoint"] for one in json.loads(said) if one["Status"]["header"]["member_id"] == one["Status"]["leader"])

    with scratch() as folder, contextlib.ExitStack() as stack:
        pids = []
        for number, (client, peer) in enumerate(zip(clients, peers)):
            urls = {"listen-client-urls": client, "advertise-client-urls": client, "listen-peer-urls": peer,
                    "initial-advertise-peer-urls": peer}
            flags = [f"--{flag}=http://127.0.0.1:{port}" for flag, port in urls.items()]
            command = ["etcd", f"--name=m{number}", f"--data-dir=etcd-{number}", f"--initial-cluster={members}", *flags]
            pids.append(stack.enter_context(running(command, folder))[0])
            # The last ones would wait for seconds to hand over to those that are gone.
            stack.callback(os.kill, pids[-1], signal.SIGKILL)
        for client in clients:
            wait_for_port(client)
        yield Server(leader(), pids)


def sync_us() -> list[float]:
    """How long it takes to make some bytes durable."""
    with scratch() as folder, open(folder / "synced", "wb", buffering=0) as file:
        file.write(bytes(1 << 20))
        os.fsync(file.fileno())
        took = []
        for number in range(_SYNCS):
            since = time.perf_counter()
            os.pwrite(file.fileno(), b"x" * 200, number * 200)
            os.fdatasync(file.fileno())
            took.append(1e6 * (time.perf_counter() - since))
    return took
