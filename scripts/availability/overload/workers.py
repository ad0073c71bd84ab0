"""Starts a worker process and its proxies, and collects its results."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path

from launcher import Failed, running

from .clients import Clients
from .protocol import Call, Plan, Result
from .record import Ended


class Worker:
    """Its processes end when `stack` closes."""

    def __init__(self, stack: ExitStack, clients: Clients, client: str, directory: Path) -> None:
        self._stack, self._clients, self._client, self._directory = stack, clients, client, directory
        self._results: list[Result] = []
        directory.mkdir()
        self._process = stack.enter_context(
            subprocess.Popen(
                clients.worker_command(client),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stack.enter_context((directory / "errors").open("ab")),
                env={"PATH": os.environ["PATH"], "PYTHONPATH": clients.python_path},
                bufsize=1,
                text=True,
            )
        )
        stack.callback(self._process.kill)

    def prepare(self, calls: list[Call], urls: list[str], outage: str) -> None:
        """Waits until the worker has started, and starts the proxies that the calls need."""
        assert self._process.stdout
        if not (greeting := self._process.stdout.readline().strip()):
            raise self._failure("did not start")
        # A proxy has one maximum wait for all its requests.
        needed = {(call["instance"], call["wait_s"]) for call in calls if self._client == "proxy"}
        proxies = {f"{instance}/{wait}": self._start_proxy(greeting, urls, outage, wait) for instance, wait in needed}
        instances = 1 + max(call["instance"] for call in calls)
        self._plan = Plan(zero=0, urls=urls, outage=outage, instances=instances, proxies=proxies, calls=calls)

    def _start_proxy(self, upstream: str, urls: list[str], outage: str, wait_s: int) -> str:
        command = [self._clients.binary, "proxy", "--upstream", upstream, "--provider", "openai"]
        command += ["--url", ",".join(urls), "--resource", "{model}", "--listen", "127.0.0.1:0"]
        command += ["--wait", f"{wait_s}s", "--on-unavailable", outage]
        _, line = self._stack.enter_context(running(command, self._directory, "http://", stop=signal.SIGKILL))
        address = re.search(r"127\.0\.0\.1:\d+", line)
        assert address, f"the proxy's first line has no address: {line!r}"
        return address[0]

    def start(self, zero: float) -> None:
        threading.Thread(target=self._read_results, daemon=True).start()
        self._send(json.dumps({**self._plan, "zero": zero}))

    def release_held(self) -> None:
        self._send("finish")

    def _send(self, line: str) -> None:
        assert self._process.stdin
        self._require_running()
        self._process.stdin.write(f"{line}\n")

    def _read_results(self) -> None:
        assert self._process.stdout
        for line in self._process.stdout:
            # The last line of a killed worker may be incomplete.
            if line.endswith("\n"):
                self._results.append(json.loads(line))

    def has_open_calls(self) -> bool:
        self._require_running()
        return len({result["call"] for result in self._results[:]}) < len(self._plan["calls"])

    def history(self) -> list[Ended]:
        """Returns every call. One that has not returned counts as failed."""
        calls, results = self._plan["calls"], self._results[:]
        for index in set(range(len(calls))) - {result["call"] for result in results}:
            at = calls[index]["at"]
            results.append(Result(call=index, outcome="failed", sent=at, received=float("inf"), error="unfinished"))
        return [Ended.of(calls[result["call"]], result) for result in results]

    def _require_running(self) -> None:
        if self._process.poll() is not None:
            raise self._failure(f"exited with {self._process.returncode}")

    def _failure(self, reason: str) -> Failed:
        return Failed(f"the worker {self._directory.name} {reason}: {(self._directory / 'errors').read_text()[-500:]}")
