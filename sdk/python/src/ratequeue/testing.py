"""A pytest fixture that starts a real node.

In ``conftest.py``::

    from ratequeue.testing import ratequeue_node  # a fixture

In a test::

    def test_it(ratequeue_node):
        with ratequeue.Client(ratequeue_node.url) as client:
            client.resources.put("api", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}})

The server binary is the first of: ``RATEQUEUE_BIN``; the one that ``ratequeue[server]`` installs in this environment;
``ratequeue`` on ``PATH`` or in the user's scripts directory; ``target/{release,debug}/ratequeue`` in the working directory or
one of its parents.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import site
import subprocess
import sysconfig
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Optional

import httpx
import pytest

from ._core.environment import variable
from .errors import ConfigurationError

START_TIMEOUT = 20.0
STOP_TIMEOUT = 15.0
_URL = re.compile(r"http://\S+?:\d+")


def find_binary() -> str:
    """Returns the path of the server binary. Raises :class:`ConfigurationError` if there is none."""
    named = variable("RATEQUEUE_BIN")
    if named:
        if not os.access(named, os.X_OK):
            raise ConfigurationError(f"RATEQUEUE_BIN is {named!r}, which is not an executable")
        return named
    # The "server" extra installs the binary next to the environment's scripts, which need not be on PATH.
    user_schemes = (
        [name for name in sysconfig.get_scheme_names() if name.endswith("_user")] if site.ENABLE_USER_SITE else []
    )
    user_scripts = os.pathsep.join(sysconfig.get_path("scripts", scheme) for scheme in user_schemes)
    searched = (sysconfig.get_path("scripts"), None, user_scripts)
    found = next(filter(None, (shutil.which("ratequeue", path=path) for path in searched)), None)
    if found:
        return found
    for directory in [Path.cwd(), *Path.cwd().parents]:
        for profile in ("release", "debug"):
            path = directory / "target" / profile / "ratequeue"
            if os.access(path, os.X_OK):
                return str(path)
    raise ConfigurationError(
        "no ratequeue binary found: install ratequeue[server], set RATEQUEUE_BIN, or put the binary on PATH"
    )


class Process:
    """A server process whose output goes to a file."""

    def __init__(self, args: Sequence[str], output: Path) -> None:
        binary = find_binary()
        self.output = output
        self._file = output.open("ab")
        self._process = subprocess.Popen(
            [binary, *args], stdin=subprocess.DEVNULL, stdout=self._file, stderr=subprocess.STDOUT
        )

    @property
    def pid(self) -> int:
        return self._process.pid

    def said(self) -> str:
        """Returns the output so far."""
        return self.output.read_text(errors="replace")

    def runs(self) -> bool:
        """Returns True while the process is running."""
        return self._process.poll() is None

    def stop(self) -> None:
        """Stops the process gracefully, and kills it if that times out."""
        self._process.terminate()
        try:
            self._process.wait(STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            self.kill()
        self._file.close()

    def suspend(self) -> None:
        """Freezes the process with its connections open, and returns once it has stopped."""
        self._process.send_signal(signal.SIGSTOP)
        # The other threads keep responding until one thread is scheduled and handles the signal.
        os.waitpid(self.pid, os.WUNTRACED)

    def resume(self) -> None:
        """Continues the process after :meth:`suspend`."""
        self._process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kills the process, as a crash would."""
        self._process.kill()
        self._process.wait()
        self._file.close()


class Node:
    """A single node on a free port, with its data in the given directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.url = ""
        """The node's URL, which stays the same across restarts."""
        self.process: Optional[Process] = None

    def start(self) -> None:
        """Starts the node with any data that it already has, and returns when it is ready."""
        address = self.url[len("http://") :] or "127.0.0.1:0"
        output = self._directory / "output"
        output.unlink(missing_ok=True)
        args = ["dev", "--http", address, "--data", str(self._directory / "data")]
        self.process = process = Process(args, output)
        deadline = time.monotonic() + START_TIMEOUT
        while time.monotonic() < deadline and process.runs():
            listening = _URL.search(process.said())
            self.url = self.url or (listening.group() if listening else "")
            if listening and is_ready(self.url):
                return
            time.sleep(0.02)
        logged = process.said()
        process.kill()
        raise RuntimeError(f"the node did not start:\n{logged}")

    def stop(self) -> None:
        """Stops the node gracefully."""
        if self.process is not None:
            self.process.stop()
            self.process = None

    def kill(self) -> None:
        """Kills the node, as a crash would."""
        if self.process is not None:
            self.process.kill()
            self.process = None

    def suspend(self) -> None:
        """Makes the node hang: its connections stay open, but it does not respond."""
        if self.process is not None:
            self.process.suspend()

    def resume(self) -> None:
        """Continues the node after :meth:`suspend`."""
        if self.process is not None:
            self.process.resume()

    def restart(self) -> None:
        self.stop()
        self.start()


def is_ready(url: str) -> bool:
    """Returns True if the node at this URL is ready."""
    try:
        return httpx.get(f"{url}/readyz", timeout=2, trust_env=False).status_code == 200
    except httpx.HTTPError:
        return False


@pytest.fixture(scope="session")
def ratequeue_node() -> Iterator[Node]:
    """A real node that the whole test session shares. Use separate resources in each test."""
    with tempfile.TemporaryDirectory(prefix="ratequeue-") as directory:
        node = Node(Path(directory))
        node.start()
        try:
            yield node
        finally:
            node.stop()
