"""A node whose clocks the test moves ahead, and its measurements."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from launcher import BINARY, TIMEOUT_S, Node, serve

MIB = 2**20
CHECKPOINT_INTERVAL = timedelta(minutes=5)


def disk_bytes(directory: Path) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total


class AgedNode:
    """Runs with the default settings. Only its own clocks move, never those of the machine."""

    def __init__(self, directory: Path) -> None:
        library, offset = directory / "clock.so", directory / "offset"
        source = Path(__file__).with_name("clock.c")
        subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, source], check=True)
        offset.write_bytes(bytes(8))
        with offset.open("r+b") as file:
            self._offset_s = ctypes.c_int64.from_buffer(mmap.mmap(file.fileno(), 8))
        self._env = {"LD_PRELOAD": str(library), "CLOCK_OFFSET_FILE": str(offset), "RATEQUEUE_LOG": "warn"}
        self._running = contextlib.ExitStack()
        self.data = directory / "data"
        self.api = self._start()

    def _start(self) -> Node:
        return self._running.enter_context(serve(BINARY, self.data, env=self._env))

    def close(self) -> None:
        self._running.close()

    @property
    def pid(self) -> int:
        return self.api.pid

    def restart(self, how: signal.Signals) -> None:
        os.kill(self.pid, how)
        os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        self.close()
        self.api = self._start()

    def now(self) -> datetime:
        return datetime.now(UTC) + timedelta(seconds=self._offset_s.value)

    def skip(self, duration: timedelta) -> None:
        self._offset_s.value += max(0, int(duration.total_seconds()))

    def live(self, seconds: int) -> None:
        """Like `skip`, in steps that the time series record. They treat a longer jump as a gap."""
        for _ in range(seconds // 2):
            self.skip(timedelta(seconds=2))
            due_ms, deadline = int(self.now().timestamp() * 1000) - 1_300, time.monotonic() + TIMEOUT_S
            while self.api.ok("GET", f"/v1/stats?range=1m&resource=none&after_ms={due_ms}")["end_ms"] < due_ms:
                assert time.monotonic() < deadline, "the node takes no samples"
                time.sleep(0.002)

    def metrics(self) -> dict[str, float]:
        # The node reuses a scrape for a second.
        self.skip(timedelta(seconds=1))
        lines = (line.rpartition(" ") for line in self.api.ok("GET", "/metrics").splitlines() if line[0] != "#")
        return {series: float(value) for series, _, value in lines}

    def checkpoint(self, timeout_s: float = TIMEOUT_S) -> dict[str, float]:
        """Lets the next checkpoint become due, and returns the metrics once it has all decisions so far."""
        applied = self.api.ok("GET", "/v1/cluster")["groups"]["local"]["applied_index"]
        deadline = time.monotonic() + timeout_s
        self.skip(CHECKPOINT_INTERVAL)
        for delay_s in _backoff():
            time.sleep(delay_s)
            metrics = self.metrics()
            if metrics['ratequeue_checkpoint_index{group="local"}'] >= applied or time.monotonic() > deadline:
                break
            # An earlier checkpoint may have been running, after which the interval begins again.
            if delay_s > 1:
                self.skip(CHECKPOINT_INTERVAL)
        assert time.monotonic() <= deadline, "the node wrote no checkpoint"
        return metrics

    def memory_bytes(self) -> int:
        """Returns the resident memory, without the binary and other files."""
        return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{self.pid}/status").read_text())[0]) * 1024

    def start_cpu_s(self) -> float:
        """Returns the CPU time of a start after a crash. It uses a copy, because a restart would hide a leak."""
        copy = self.data.with_name("copy")
        os.kill(self.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED)
        shutil.copytree(self.data, copy)
        os.kill(self.pid, signal.SIGCONT)
        with serve(BINARY, copy, env=self._env) as twin:
            user, system = Path(f"/proc/{twin.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        shutil.rmtree(copy)
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _backoff() -> Iterator[float]:
    delay_s = 0.1
    while True:
        yield delay_s
        delay_s = min(delay_s * 1.5, 5.0)
