"""The result of replaying a stopped node's log, for any version of the binary."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

from launcher import run


def _output(binary: Path, data: Path, *command: str) -> str:
    done = run(binary, *command, "--json", "--data", data)
    if done.returncode:
        raise RuntimeError(f"`{' '.join(command)}` exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def digests(binary: Path, data: Path) -> dict[str, str]:
    """Returns the digest of each group after the entries that follow its checkpoint."""
    states = [part for part in json.loads(_output(binary, data, "verify")) if part["part"] == "state"]
    return {part["group"]: re.findall(r"digest \w+ at entry \d+", part["detail"])[0] for part in states}


def decisions(binary: Path, data: Path) -> list[dict[str, Any]]:
    """Returns every decision from the first entry on."""
    return [json.loads(line) for line in _output(binary, data, "log", "dump").splitlines()]
