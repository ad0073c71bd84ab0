"""The launcher's cluster, with the URLs and the leader faults that the client's tests need."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Optional

from ratequeue.testing import find_binary

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testnet"))

import launcher


def nowhere(nth: int) -> str:
    """Returns one of a few URLs where nobody listens: ports that are privileged and in use nowhere."""
    return f"http://127.0.0.1:{1 + nth}"


class Cluster(launcher.Cluster):
    """Nodes from 1 on, in regions of a given size; three in one by default. Any may be killed and started again.

    Those that are ``named`` know each other as ``localhost``.
    """

    def __init__(self, directory: Path, regions: Optional[Mapping[str, int]] = None, named: bool = False) -> None:
        super().__init__(Path(find_binary()), directory)
        # All processes share the name, so each needs its own ports.
        host, offset = ("localhost", 1000 + os.getpid() % 800 * 10) if named else (launcher.unique_host(), 0)
        names = [region for region, size in (regions or {"eu": 3}).items() for _ in range(size)]
        self.write_file([launcher.loopback_member(n, region, host, offset) for n, region in enumerate(names, 1)])
        self.urls = {n: self.client(n).url for n in self.addresses}
        self.url = ",".join(self.urls.values())

    def start(self) -> None:
        for n in self.urls:
            self.spawn(n)
        self.form(attempts=3)

    def leader(self, resource: str) -> Optional[int]:
        """Returns the node that names itself as the leader of a resource's group."""
        for n, url in self.urls.items():
            with contextlib.suppress(OSError):
                response, _ = launcher.Client(url, timeout_s=2).send("GET", f"/v1/resources/{resource}")
                if response.status == 200 and response.getheader("ratequeue-leader") == url:
                    return n
        return None

    def await_leader(self, resource: str) -> int:
        return launcher.eventually(f"{resource} has a leader", lambda: self.leader(resource), 30)

    def kill_leader(self, resource: str) -> int:
        n = self.await_leader(resource)
        self.kill(n)
        return n

    def suspend(self, n: int) -> None:
        """Freezes a node with its connections open, and returns once it has stopped."""
        self.processes[n].send_signal(signal.SIGSTOP)
        os.waitpid(self.processes[n].pid, os.WUNTRACED)

    def resume(self, n: int) -> None:
        self.processes[n].send_signal(signal.SIGCONT)
