"""The cluster file and the processes of a cluster.

The simulation runs this code too. There, one more request or reading of the clock changes the run of every seed.
"""

import subprocess
from collections.abc import Container, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Self

from .client import Client
from .process import Failed, clean_environment, eventually

_REQUEST_S = 10


class Member(NamedTuple):
    id: int
    region: str
    http: str
    peer: str


class Cluster:
    """Call `write_file`, `spawn` for each node, and then `form`. Leaving a `with` block kills the nodes."""

    process_group: int | None = None
    """With 0, Ctrl-C reaches only the script, which must then stop the nodes."""

    def __init__(self, binary: Path, folder: Path, name: str = "test", round_trip_ms: int | None = None) -> None:
        self.binary, self.folder, self.file = binary, folder, folder / "cluster.toml"
        self._name, self._round_trip_ms = name, round_trip_ms
        self.addresses: dict[int, str] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # No load balancer has to notice that a node stops.
        self.environment = clean_environment() | {"RATEQUEUE_DRAIN": "0"}
        # Another binary and further flags for a node's next start.
        self.versions: dict[int, Path] = {}
        self.flags: dict[int, list[str]] = {}
        self.ca: Path | None = None
        self.api_key: str | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(*self.processes)

    def write_file(self, members: Sequence[Member]) -> None:
        self.addresses |= {member.id: member.http for member in members}
        lines = [f'name = "{self._name}"', ""]
        for region in dict.fromkeys(member.region for member in members):
            nodes = [
                f'  {{ id = {m.id}, http = "{m.http}", peer = "{m.peer}" }},' for m in members if m.region == region
            ]
            lines += [f"[regions.{region}]", "nodes = [", *nodes, "]", ""]
        if self._round_trip_ms is not None:
            lines += ["[global]", f"round_trip_ms = {self._round_trip_ms}", ""]
        self.file.write_text("\n".join(lines))

    def data_of(self, node: int) -> Path:
        return self.folder / f"node-{node}"

    def log_of(self, node: int) -> Path:
        return self.folder / f"node-{node}.log"

    def spawn(self, node: int, prefix: Sequence[str] = (), env: dict[str, str] | None = None) -> None:
        """Starts or restarts a node without waiting for it. `prefix` is a command such as `ip netns exec NAME`."""
        command = [*prefix, str(self.versions.get(node, self.binary)), "node", "--cluster", str(self.file)]
        command += ["--id", str(node), "--data", str(self.data_of(node)), *self.flags.get(node, [])]
        env = self.environment | (env or {})
        with self.log_of(node).open("ab") as log:
            self.processes[node] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env, process_group=self.process_group
            )

    def form(self, attempts: int = 1) -> None:
        """Runs `cluster init` on the nodes that were spawned, and waits until they are ready."""
        self.wait_for("/startupz", self.processes)
        command = [str(self.binary), "cluster", "init", "--cluster", str(self.file)]
        for _ in range(attempts):
            done = subprocess.run(command, env=clean_environment(), capture_output=True, text=True)
            if done.returncode == 0:
                return self.wait_for("/readyz", self.processes)
        raise Failed(f"`cluster init` failed: {done.stderr or done.stdout}")

    def wait_for(self, path: str, nodes: Iterable[int], statuses: Container[int] = (200,)) -> None:
        """Waits until each node responds with one of these statuses. Fails at once if the node exits."""
        waiting = list(nodes)

        def have_responded() -> bool:
            while waiting and self.call(waiting[0], "GET", path)[0] in statuses:
                del waiting[0]
            if waiting and (code := self.processes[waiting[0]].poll()) is not None:
                raise Failed(f"exited with {code}")
            return not waiting

        try:
            eventually(f"GET {path} succeeds", have_responded, every_s=0.1)
        except Failed as error:
            raise self.failure(waiting[0], str(error)) from None

    def failure(self, node: int, reason: str) -> Failed:
        """Returns an error that quotes the end of the node's log."""
        lines = self.log_of(node).read_text(errors="replace").splitlines()
        return Failed("\n    ".join([f"node {node}: {reason}", *lines[-5:]]))

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            if process := self.processes.pop(node, None):
                process.kill()
                process.wait()

    def client(self, node: int) -> Client:
        return Client(f"{'https' if self.ca else 'http'}://{self.addresses[node]}", self.api_key, self.ca, _REQUEST_S)

    def call(self, node: int, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Sends one request to a node. The status is 0 if there is no response."""
        return self.client(node).try_request(method, path, body)

    def view(self, node: int) -> Any:
        """Returns a node's response to GET /v1/cluster, or None."""
        status, view = self.call(node, "GET", "/v1/cluster")
        return view if status == 200 else None
