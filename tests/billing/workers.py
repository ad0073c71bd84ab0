"""The worker processes.

A worker reads lines of JSON: {"start": [Call, ...]} and {"cancel": [id, ...]}. It writes {"ready": true} once,
{"id", "text": tokens} for each chunk of text that it reads, {"id", "usage": true} for a chat chunk without choices,
and {"id", "outcome"} at the end of a call.
"""

import asyncio
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from instructions import Progress
from ratequeue.testing import find_binary

WORKERS = ("blocking", "asyncio", "typescript", "proxy")
TYPESCRIPT = Path(__file__).resolve().parents[2] / "sdk/typescript"
DEADLINE_S = 240
EXIT_WAIT_S = 2
ENVIRONMENT = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
"""The SDKs must find no credentials, proxies or base URLs."""


def build_typescript() -> Path:
    """Compiles the TypeScript worker, unless it is up to date, and returns its path."""
    subprocess.run([TYPESCRIPT / "check.sh", "build"], check=True)
    return TYPESCRIPT / "build/test/billing-worker.js"


@dataclass
class Setup:
    directory: Path
    script: Path
    provider_url: str
    node_urls: str
    background_release: bool


class Worker:
    def __init__(self, kind: str, setup: Setup, requests: Mapping[str, Progress]) -> None:
        self.kind = kind
        self.log = setup.directory / f"{kind}.log"
        self.processes: list[asyncio.subprocess.Process] = []
        """The proxies and the program that runs the SDKs. In a round, the first holds the leases."""
        self._setup = setup
        self._requests = requests

    async def start(self, url: str, stress: bool = False) -> None:
        """Starts the program. `url` is that of the provider, or of a proxy."""
        urls = [url] if self.kind == "proxy" else [url, self._setup.node_urls]
        if self.kind in ("typescript", "proxy"):
            output = await self._spawn("node", *["--expose-gc"] * stress, self._setup.script, *urls)
        else:
            script = Path(__file__).with_name("python_worker.py")
            output = await self._spawn(sys.executable, script, self.kind, *urls, *["--stress"] * stress)
        self._commands = self.processes[-1].stdin
        assert await asyncio.wait_for(output.readline(), DEADLINE_S), self.log.read_text()
        self._reader = asyncio.create_task(self._read_events(output))

    async def start_proxy(self, resource: str, stream_usage: bool = False) -> str:
        flags = ["--upstream", self._setup.provider_url, "--url", self._setup.node_urls, "--resource", resource]
        flags += ["--listen", "127.0.0.1:0", "--drain", "1s", *["--stream-usage"] * stream_usage]
        output = await self._spawn(find_binary(), "proxy", *flags)
        url = re.search(r"http://[\d.:]+\d", (await asyncio.wait_for(output.readline(), DEADLINE_S)).decode())
        assert url, self.log.read_text()
        return url[0]

    async def _spawn(self, *args: str | Path) -> asyncio.StreamReader:
        env = {**ENVIRONMENT, "HOME": str(self._setup.directory)}
        env["RATEQUEUE_BACKGROUND_RELEASE"] = str(int(self._setup.background_release))
        with self.log.open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *args, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=env
            )
        self.processes.append(process)
        assert process.stdout
        return process.stdout

    async def _read_events(self, output: asyncio.StreamReader) -> None:
        async for line in output:
            event = json.loads(line)
            request = self._requests[event["id"]]
            request.text_read += event.get("text", 0)
            request.saw_usage |= "usage" in event
            request.outcome = event.get("outcome")

    def send(self, **command: Any) -> None:
        assert self._commands
        self._commands.write(json.dumps(command).encode() + b"\n")

    async def end(self, signal: int) -> set[str]:
        """Signals the process that holds the leases, and waits for its exit and its last events.

        Returns the lanes whose reports it logged as lost. That is allowed only after it has waited for them.
        """
        holder, began, logged = self.processes[0], time.monotonic(), len(self.log.read_text())
        assert holder.returncode is None, f"{self.kind} has crashed: {self.log.read_text()}"
        while holder.returncode is None:
            assert time.monotonic() < began + DEADLINE_S, f"{self.kind} hangs at its exit"
            # Python discards a SystemExit that is raised in a finalizer, so the signal may need repeating.
            holder.send_signal(signal)
            with suppress(TimeoutError):
                await asyncio.wait_for(holder.wait(), DEADLINE_S / 2)
        waited = time.monotonic() - began >= EXIT_WAIT_S
        await self.kill()
        await self._reader
        return set(re.findall(r"lane (r\d+)", self.log.read_text()[logged:])) if waited else set()

    async def kill(self) -> None:
        while self.processes:
            process = self.processes.pop()
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
