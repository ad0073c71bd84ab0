"""The processes of sdk_calls.py. Times a series of calls, and checks the node's bill for them."""

# A worker has the arguments SETUP URL, where SETUP says how it limits the SDK, and URL is the SDK's base URL.
# It reads a line with `api`, `request` (a file with the arguments) and `calls`, and makes that many calls. It
# responds with `released`, the number of calls of its `on_release` so far. It loads an SDK at its first call.

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import re
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import client_workers
import clusters
from launcher import Failed, Node, eventually, run, running, serve
from sdk_provider import REQUESTS, TOKENS, Provider
from sdk_shapes import Shape

RESOURCE = "paid/{model}"
PRICES = {"input": 2, "output": 10, "cache_read": 1, "cache_write": 3}
"""Currency for a million tokens, and so millionths for one. The workers' `cost` returns 1 for any token."""
PRESETS = {
    "paid/gpt*": f"--preset openai --rpm {REQUESTS} --tpm {TOKENS}",
    "paid/claude*": f"--preset anthropic --rpm {REQUESTS} --itpm {TOKENS} --otpm {TOKENS}",
}
PROXIES = {"proxy": ["--resource", RESOURCE], "forwarding": ["--resource", "plain", "--provider", "http"]}
UNBILLED = ("alone", "forwarding")
BILL_S_MAX = 10
QUIET = {"RATEQUEUE_LOG": "warn"}


def cpu_s(pid: int) -> float:
    """Returns the CPU time of all threads of a process. /proc counts in ticks, which are too long for one series."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


@dataclass
class Side:
    """One way to make a call."""

    setup: str
    worker: client_workers.Worker
    timed_pid: int
    calls: int = 0


class Rig:
    def __init__(self, binary: Path, directory: Path, node: Node, provider: Provider) -> None:
        self._binary, self._node, self._provider = binary, node, provider
        self._file = directory / "request.json"
        self._job: dict[str, object] = {}
        self._usage: dict[str, int] = {}
        self._due: Counter[str] = Counter()

    def prepare(self, shape: Shape) -> int:
        """Selects the shape of the following calls. Returns the size of its larger body in bytes."""
        exchange = shape.exchange()
        self._provider.prepare(exchange, shape.gzip)
        self._file = self._file.with_stem(str(shape))
        self._file.write_text(json.dumps(exchange.request, ensure_ascii=False), encoding="utf-8")
        self._job = {"api": exchange.api, "request": str(self._file)}
        self._usage = {"input": exchange.input, "output": exchange.output}
        return max(self._file.stat().st_size, len(self._provider.body))

    @contextlib.contextmanager
    def side(self, command: tuple[object, ...], setup: str) -> Iterator[Side]:
        """Starts a worker. For a setup of the proxy, the worker has the SDK alone, and the proxy is timed."""
        url, proxy_pid = self._provider.url, None
        variables = {"RATEQUEUE_URL": self._node.url, "no_proxy": "127.0.0.1", "PYTHONDONTWRITEBYTECODE": ""}
        with contextlib.ExitStack() as stack:
            if setup in PROXIES:
                proxy = [self._binary, "proxy", "--listen", "127.0.0.1:0", "--upstream", url, *PROXIES[setup]]
                env = variables | QUIET
                proxy_pid, line = stack.enter_context(running(proxy, until="\n", env=env, stop=signal.SIGKILL))
                url = "http://" + re.findall(r"127\.0\.0\.1:\d+", line)[0]
            arguments = (*command, "alone" if proxy_pid else setup, url)
            worker = stack.enter_context(client_workers.start(setup, arguments, **variables))
            yield Side(setup, worker, proxy_pid or worker.process.pid)

    def time(self, side: Side, calls: int) -> float:
        """Returns the CPU seconds for `calls` calls and their releases."""
        before, served = cpu_s(side.timed_pid), self._provider.served
        side.worker({**self._job, "calls": calls})
        if self._provider.served - served != calls:
            raise Failed(f"{side.setup}: {calls} calls made {self._provider.served - served} requests")
        side.calls += calls
        self._check_bill(side.setup, 0 if side.setup in UNBILLED else calls)
        seconds = cpu_s(side.timed_pid) - before
        if side.setup == "on-release":
            idle = {**self._job, "calls": 0}
            eventually("each release is reported", lambda: side.worker(idle)["released"] == side.calls, BILL_S_MAX)
        return seconds

    def _check_bill(self, setup: str, leases: int) -> None:
        self._due["leases"] += leases
        for dimension, units in self._usage.items():
            self._due[dimension] += leases * units
            for total in ("spend", "budget"):
                self._due[total] += leases * units * (1 if setup == "cost" else PRICES[dimension])
        try:
            eventually("the bill", lambda: self._bill() == self._due, BILL_S_MAX, every_s=0.005)
        except Failed:
            raise Failed(f"{setup}: the node has billed {dict(self._bill())}, not {dict(self._due)}") from None

    def _bill(self) -> Counter[str]:
        bill: Counter[str] = Counter()
        for row in self._node.ok("GET", "/v1/usage?prefix=paid/")["items"]:
            bill.update({name: row.get(name, 0) for name in ("leases", "estimated", "spend")})
            bill.update(row.get("billed", {}))
        bill["budget"] = self._node.ok("GET", "/v1/resources/tenant/usage")["limits"]["spend_per_month"]["used"]
        return bill


@contextlib.contextmanager
def start(binary: Path) -> Iterator[Rig]:
    """Starts the provider, and one node whose resources have a preset, prices and a budget."""
    prices = ",".join(f"{dimension}={price}" for dimension, price in PRICES.items())
    commands = ["resource create tenant --spend 1000000/month", "resource create plain --rate 1M/1s"]
    for number, (pattern, preset) in enumerate(PRESETS.items()):
        commands.append(f"template create paid-{number} --match {pattern} {preset} --price {prices} --budget tenant")
    with (
        clusters.scratch() as directory,
        serve(binary, directory / "data", env=QUIET) as node,
        Provider() as provider,
    ):
        for command in commands:
            if (result := run(binary, *command.split(), "--url", node.url)).returncode:
                raise Failed(f"`ratequeue {command}` failed: {result.stderr}")
        threading.Thread(target=provider.serve_forever).start()
        try:
            yield Rig(binary, directory, node, provider)
        finally:
            provider.shutdown()
