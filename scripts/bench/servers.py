"""What the scripts here need of the servers that they run."""
from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Iterator

ROOT = Path(__file__).resolve().parents[2]
_STOP_S = 20


def free_ports(count: int) -> list[int]:
    """Ports of this machine that nobody listens at."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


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


@contextlib.contextmanager
def running(command: list, folder: Path, until: str = "", **environment: str) -> Iterator[tuple[int, str]]:
    """Runs a server; gives its process, and its output up to the first line that has such a text."""
    with open(folder / "errors", "ab") as errors:
        process = subprocess.Popen([str(word) for word in command], stdout=subprocess.PIPE, stderr=errors, text=True, cwd=folder,
                                   env=os.environ | environment)
    try:
        said = ""
        while until not in said:
            line = process.stdout.readline()
            if not line:
                sys.exit(f"{command[0]} ended: {(folder / 'errors').read_text()[-2000:]}")
            said += line
        yield process.pid, said
    finally:
        process.terminate()
        try:
            process.wait(timeout=_STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()


@contextlib.contextmanager
def scratch() -> Iterator[Path]:
    """A folder for the data of servers, on the disk: temporary files may live in memory, where a sync costs nothing."""
    (ROOT / "target").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=ROOT / "target") as name:
        yield Path(name)


@dataclass(frozen=True)
class Cluster:
    """Nodes that run, and what their callers need."""

    # The process that began them.
    pid: int
    file: Path
    places: list[str]
    ca: Path | None
    key: str | None

    def leader(self) -> list[object]:
        """The flags that lead a command to the node that leads now: the others would pass its calls on."""
        url = f"{'https' if self.ca else 'http'}://{self.places[0]}/v1/cluster"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {self.key}"} if self.key else {})
        with urllib.request.urlopen(request, context=self.ca and ssl.create_default_context(cafile=self.ca)) as answer:
            return ["--url", answer.headers["ratequeue-leader"], *(["--ca", self.ca, "--api-key", self.key] if self.ca else [])]


@contextlib.contextmanager
def cluster(binary: Path, nodes: int = 3, is_protected: bool = False) -> Iterator[Cluster]:
    """Runs new nodes of the region `here`. Protected ones need API keys, and speak TLS with callers and with each other."""
    ports = [f"127.0.0.1:{port}" for port in free_ports(2 * nodes)]
    listed = ", ".join(f'{{ id = {nth + 1}, http = "{ports[nth]}", peer = "{ports[nodes + nth]}" }}' for nth in range(nodes))
    with scratch() as folder:
        file, certs, settings = folder / "cluster.toml", folder / "certs", {}
        file.write_text(f'name = "bench"\n[regions.here]\nnodes = [{listed}]\n')
        if is_protected:
            settings = {"RATEQUEUE_AUTH": "on", "RATEQUEUE_CERTS": str(certs)}
            for words in ("ca --name bench", *(f"node --id {nth + 1}" for nth in range(nodes))):
                subprocess.run([binary, "cert", *words.split(), "--dir", certs], check=True, stdout=subprocess.DEVNULL)

        # A node that is alone forms its cluster, and tells the first key, by itself.
        start = ["cluster", "up"] if nodes > 1 else ["node", "--id", 1, "--data", "data", "--drain", 0]
        with running([binary, *start, "--cluster", file], folder, "rq_" if is_protected else "http://", **settings) as (pid, said):
            access = (certs / "ca.crt", re.findall(r"rq_\w+", said)[0]) if is_protected else (None, None)
            yield Cluster(pid, file, ports[:nodes], *access)


def load(binary: Path, *flags: object) -> dict:
    """The report of `ratequeue bench load`."""
    # Where the program notes what it does for its compiler: the caller is not what is to be fast.
    environment = os.environ | {"LLVM_PROFILE_FILE": os.devnull}
    done = subprocess.run([binary, "bench", "load", "--json", *map(str, flags)], capture_output=True, text=True, env=environment)
    if done.returncode:
        sys.exit(done.stderr)
    return json.loads(done.stdout)
