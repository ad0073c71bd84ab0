"""Runs the clients' benchmark programs, which respond to each line of JSON with a line of JSON."""

from __future__ import annotations

import contextlib
import json
import select
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

from launcher import ROOT, clean_environment

PYTHON_SDK, TYPESCRIPT_SDK = ROOT / "sdk" / "python", ROOT / "sdk" / "typescript"
# A worker that takes longer to respond is stopped. Thousands of threads can stall the whole machine.
RESPONSE_S_MAX = 30


@dataclass(frozen=True)
class Worker:
    name: str
    process: subprocess.Popen[str]

    def __call__(self, request: object) -> dict[str, Any]:
        assert self.process.stdin and self.process.stdout
        print(json.dumps(request), file=self.process.stdin, flush=True)
        if not select.select([self.process.stdout], [], [], RESPONSE_S_MAX)[0]:
            raise TimeoutError(f"{self.name}: no response from the worker within {RESPONSE_S_MAX} s")
        return dict(json.loads(self.process.stdout.readline() or sys.exit(f"the worker of {self.name} failed")))


@contextlib.contextmanager
def start(name: str, command: Sequence[object], **variables: str) -> Iterator[Worker]:
    args, environment = list(map(str, command)), clean_environment() | variables
    with subprocess.Popen(args, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as process:
        try:
            yield Worker(name, process)
        finally:
            process.kill()
