"""A single node on a free loopback port, for any version of the binary."""

import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .client import Client
from .process import eventually, running


class Node(Client):
    def __init__(self, port: int, pid: int) -> None:
        super().__init__(f"http://127.0.0.1:{port}")
        self.port, self.pid = port, pid


@contextmanager
def serve(
    binary: Path,
    data: Path,
    *args: str | Path,
    env: dict[str, str] | None = None,
    stop: signal.Signals = signal.SIGKILL,
) -> Iterator[Node]:
    """Runs `ratequeue ARGS` (by default `dev`), and yields the node once it is ready.

    The node requires no API key unless `args` has `--auth`, even if its data has keys.
    """
    env = {"RATEQUEUE_AUTH": "off"} | (env or {})
    command = [binary, *(args or ["dev"]), "--http", "127.0.0.1:0", "--data", data]
    with running(command, until="\n", env=env, stop=stop) as (pid, line):
        port = re.search(r"http://127\.0\.0\.1:(\d+)", line)
        assert port, f"the node's first line has no URL: {line!r}"
        node = Node(int(port[1]), pid)
        eventually("the node is ready", lambda: node.request("GET", "/readyz")[0] == 200, every_s=0.02)
        yield node
