"""Builds slowdown.c, and changes its settings while the nodes run. Needs Linux and a C compiler.

The model "cpu" is a slower processor: the request thread sleeps for a multiple of the CPU time that it uses. In the
model "post", reading a POST takes 10 ms and all other work is free, so a batch costs as little as one request. The
model "mixed" adds a little of the first to the second, so its capacity is steady but no work is free.
"""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path

MODELS = ("mixed", "cpu", "post")
_POST_MS = 10
_MIXED_FACTOR = 4
_SETTINGS = struct.Struct("=II")
_BUSY = struct.Struct("=q")


class Slowdown:
    """Nodes run at full speed until `start`."""

    def __init__(self, directory: Path) -> None:
        self._library = directory / "slowdown.so"
        self._files: list[Path] = []
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-Wall", "-o", self._library, source, "-ldl"], check=True)

    def add_node(self) -> dict[str, str]:
        """Returns the environment variables of one node."""
        file = self._library.with_name(f"slowdown-{len(self._files) + 1}")
        file.write_bytes(bytes(_SETTINGS.size + _BUSY.size))
        self._files.append(file)
        return {"LD_PRELOAD": str(self._library), "SLOWDOWN_FILE": str(file)}

    def start(self, model: str, cpu_factor: int) -> None:
        self._write(*{"cpu": (cpu_factor, 0), "post": (0, _POST_MS), "mixed": (_MIXED_FACTOR, _POST_MS)}[model])

    def stop(self) -> None:
        self._write(0, 0)

    def busy_s(self) -> list[float]:
        """Returns the time that each node's request thread has worked or slept in place of work."""
        return [_BUSY.unpack_from(file.read_bytes(), _SETTINGS.size)[0] / 1e9 for file in self._files]

    def _write(self, cpu_factor: int, post_ms: int) -> None:
        for path in self._files:
            # A node has mapped the file, so it must not be truncated.
            with path.open("r+b") as file:
                file.write(_SETTINGS.pack(cpu_factor, post_ms))
