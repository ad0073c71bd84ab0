"""Runs servers and commands, and waits for conditions."""

import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TypeVar

ROOT = Path(__file__).resolve().parents[3]
BINARY = Path(os.environ.get("RATEQUEUE_BIN") or ROOT / "target/debug/ratequeue").resolve()
TIMEOUT_S = 60
_STOP_S = 20
T = TypeVar("T")


class Failed(Exception):
    """A process, a request or a check failed."""


def eventually(what: str, poll: Callable[[], T | None], within_s: float = TIMEOUT_S, every_s: float = 0.05) -> T:
    """Returns the first result of `poll` that is true."""
    deadline = time.monotonic() + within_s
    while not (result := poll()):
        if time.monotonic() > deadline:
            raise Failed(f"waited {within_s:.0f} s for this: {what}")
        time.sleep(every_s)
    return result


def clean_environment() -> dict[str, str]:
    """Returns this process's variables, without the settings that are meant for another node."""
    return {name: value for name, value in os.environ.items() if not name.startswith("RATEQUEUE_")}


def end_on_signals() -> None:
    """Makes SIGTERM raise KeyboardInterrupt, so that the script stops its nodes."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def _reserve_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        server.accept()[0].close()
        return int(server.getsockname()[1])


def free_ports(count: int) -> list[int]:
    """Returns ports that the kernel assigns to no other socket for a minute.

    The last connection of each is in TIME_WAIT, so only a server that names the port and sets SO_REUSEADDR can bind it.
    """
    return [_reserve_port() for _ in range(count)]


def wait_for_port(port: int) -> None:
    def accepts() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    eventually(f"a server listens on port {port}", accepts)


def run(binary: Path, *args: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([binary, *args], env=clean_environment(), capture_output=True, text=True, timeout=TIMEOUT_S)


@contextmanager
def running(
    command: Sequence[object],
    directory: Path | None = None,
    until: str = "",
    env: dict[str, str] | None = None,
    stop: signal.Signals = signal.SIGTERM,
) -> Iterator[tuple[int, str]]:
    """Runs a server. Yields its process id, and its output up to the line that contains `until`.

    If `directory` is given, the server runs there, and writes its stderr to the file `errors`.
    """
    with ExitStack() as stack:
        errors = stack.enter_context((directory / "errors").open("ab")) if directory else None
        args, env = list(map(str, command)), clean_environment() | (env or {})
        process = stack.enter_context(
            subprocess.Popen(args, stdout=subprocess.PIPE, stderr=errors, text=True, cwd=directory, env=env)
        )
        try:
            assert process.stdout
            output = ""
            while until not in output:
                if not (line := process.stdout.readline()):
                    log = (directory / "errors").read_text()[-2000:] if directory else output
                    raise Failed(f"`{' '.join(args)}` did not start: {log}")
                output += line
            yield process.pid, output
        finally:
            process.send_signal(stop)
            try:
                process.wait(_STOP_S)
            except subprocess.TimeoutExpired:
                process.kill()
