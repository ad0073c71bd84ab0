"""The time series in a stopped node's `history/`, for any version of the binary since 0.6.0.

A node deletes series that are older than their range. To keep a recording readable, its node runs with a wall clock
that shows the date of the recording. The machine's clock does not change.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from launcher import Node, serve

RANGES = {"15m": 10, "6h": 10, "24h": 300, "30d": 3600}
"""One range for each resolution, and the seconds after which its last recorded bucket is complete."""


def clock_at(scratch: Path, unix_s: int) -> dict[str, str]:
    """Returns the environment of a node whose wall clock starts at `unix_s`. Builds its library in `scratch`."""
    library, source = scratch / "wall_clock.so", Path(__file__).with_name("wall_clock.c")
    subprocess.run(["cc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, source], check=True)
    return {"LD_PRELOAD": str(library), "WALL_CLOCK_OFFSET_S": str(unix_s - int(time.time()))}


@contextmanager
def serve_at(binary: Path, data: Path, unix_s: int) -> Iterator[Node]:
    """Runs a node on a copy of a data directory, with a wall clock that starts at `unix_s`."""
    with tempfile.TemporaryDirectory() as scratch:
        copy = shutil.copytree(data, Path(scratch, "data"))
        with serve(binary, copy, env=clock_at(Path(scratch), unix_s)) as node:
            yield node


def read(node: Node, range_: str, stopped_at: int) -> dict[str, Any]:
    """Returns the recorded buckets of each series. A key is a path such as `resources/NAME/granted/START_S`."""
    response = node.ok("GET", f"/v1/stats?range={range_}&limit=100")
    end_s, step_s = response["end_ms"] // 1000, response["step_ms"] // 1000

    def buckets(path: str, series: Any) -> Iterator[tuple[str, Any]]:
        if isinstance(series, dict):
            for name, part in series.items():
                yield from buckets(f"{path}/{name}", part)
        elif isinstance(series, list):
            starts = range(end_s - len(series) * step_s, end_s, step_s)
            for start_s, value in zip(starts, series, strict=True):
                if start_s < stopped_at and value is not None:
                    yield f"{path}/{start_s}", value

    return dict(buckets("resources", response["resources"])) | dict(buckets("total", response["total"]))
