"""A cluster on loopback, whose nodes can join, leave and change their version."""

import itertools
import os
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from .cluster import Cluster, Member
from .process import Failed, clean_environment

GLOBAL = "global"
View = dict[str, Any]
_COMMAND_S = 100
_hosts = itertools.count()


def unique_host() -> str:
    """Returns a loopback address that no other cluster on this machine has."""
    pid = os.getpid()
    return f"127.{next(_hosts) % 254 + 1}.{pid >> 8 & 255}.{pid & 255}"


def loopback_member(node: int, region: str, host: str, port_offset: int = 0) -> Member:
    """Chooses ports below the ephemeral range, so that they are still free when the node restarts."""
    return Member(node, region, f"{host}:{10_000 + port_offset + node}", f"{host}:{20_000 + port_offset + node}")


def leader_of(views: dict[int, View], group: str) -> int | None:
    """Returns the leader with the highest term, because a deposed leader may still claim the role."""
    states = {node: view["groups"].get(group, {}) for node, view in views.items()}
    leaders = [(state["term"], node) for node, state in states.items() if state.get("role") == "leader"]
    return max(leaders)[1] if leaders else None


class Command:
    """A command that runs in the background."""

    def __init__(self, args: list[str], directory: Path, env: dict[str, str] | None = None) -> None:
        self.line = " ".join(args[1:])
        self._process = subprocess.Popen(
            args,
            cwd=directory,
            env=clean_environment() | (env or {}),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def kill(self) -> None:
        self._process.kill()

    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def wait(self) -> tuple[int, str]:
        """Returns the exit code and the output."""
        try:
            output, _ = self._process.communicate(timeout=_COMMAND_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.communicate()
            raise Failed(f"`{self.line}` has not ended after {_COMMAND_S} s") from None
        return self._process.returncode, output.strip()


class LocalCluster(Cluster):
    process_group = 0

    def __init__(self, binary: Path, folder: Path, host: str | None = None, round_trip_ms: int = 0) -> None:
        # The default round trip depends on the number of regions, so a new region would need restarts.
        super().__init__(binary, folder, round_trip_ms=round_trip_ms)
        self.regions: dict[int, str] = {}
        self._host = host or unique_host()

    def describe(self, region: str, *nodes: int) -> None:
        """Adds nodes to the cluster file."""
        self._set_regions(self.regions | dict.fromkeys(nodes, region))

    def forget(self, node: int) -> None:
        """Kills a node, and removes it from the cluster file."""
        self.kill(node)
        self._set_regions({other: region for other, region in self.regions.items() if other != node})

    def _set_regions(self, regions: dict[int, str]) -> None:
        self.write_file([loopback_member(node, region, self._host) for node, region in sorted(regions.items())])
        self.regions = regions

    def place(self, node: int) -> str:
        """Returns a node's HTTP address, even before the node is in the cluster file."""
        return loopback_member(node, "", self._host).http

    def nodes_of(self, region: str) -> list[int]:
        return sorted(node for node, name in self.regions.items() if name == region)

    def start(self, *nodes: int) -> None:
        """Starts or restarts nodes, and waits until they listen."""
        for node in nodes:
            self.spawn(node)
        # A release without this path responds with 404, and a port that requires TLS with 400.
        self.wait_for("/startupz", nodes, (200, 400, 404))

    def stop(self, node: int) -> None:
        """Sends SIGTERM, and requires a clean exit."""
        process = self.processes.pop(node)
        process.terminate()
        if code := process.wait(_COMMAND_S):
            raise self.failure(node, f"exited with {code} after SIGTERM")

    def is_running(self, node: int) -> bool:
        return node in self.processes

    def running(self) -> list[int]:
        return sorted(self.processes)

    def command(self, *args: str) -> Command:
        # `remove-node` saves a region's usage in its working directory.
        return Command([str(self.binary.resolve()), "cluster", *args, "--cluster", str(self.file)], self.folder)

    def get(self, node: int, path: str) -> tuple[int, Any]:
        return self.call(node, "GET", path)

    def views(self, nodes: Iterable[int]) -> dict[int, View]:
        return {node: view for node in nodes if (view := self.view(node))}

    def leader(self, group: str) -> int | None:
        return leader_of(self.views(self.running()), group)
