"""What the scripts here need of the servers that they run."""
from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import sys
from pathlib import Path


def children(pid: int) -> list[int]:
    """The processes that a process has begun."""
    found: list[int] = []
    for task in Path(f"/proc/{pid}/task").iterdir():
        # A thread may have ended since it was listed.
        with contextlib.suppress(OSError):
            found += map(int, (task / "children").read_text().split())
    return found


def memory_bytes(pid: int) -> int:
    """The memory that is this process's own, and its part of what it shares."""
    kib = re.findall(r"^Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
    return int(kib[0]) * 1024


def cpu_s(pid: int) -> float:
    """Seconds that a process and its children have computed."""
    ticks, waiting = 0, [pid]
    while waiting:
        each = waiting.pop()
        with contextlib.suppress(OSError):
            fields = Path(f"/proc/{each}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
            waiting += children(each)
    return ticks / os.sysconf("SC_CLK_TCK")


def load(binary: Path, *flags: object) -> dict:
    """The report of `ratequeue bench load`."""
    # Where the program notes what it does for its compiler: the caller is not what is to be fast.
    environment = os.environ | {"LLVM_PROFILE_FILE": os.devnull}
    done = subprocess.run([binary, "bench", "load", "--json", *map(str, flags)], capture_output=True, text=True, env=environment)
    if done.returncode:
        sys.exit(done.stderr)
    return json.loads(done.stdout)
