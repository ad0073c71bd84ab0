"""Sees a step of a procedure as soon as a node shows it, and kills."""
from __future__ import annotations

import threading
import time
from collections.abc import Callable

from call import Caller
from launcher import GLOBAL, LocalCluster as Cluster, Command, View, leader_of
from procedures import Views

COMMAND, LEADER = "command", "leader"


class Watch:
    """Looks at every node without a pause, and acts once, as soon as a step is seen."""

    def __init__(self, cluster: Cluster, is_seen: Callable[[Views], bool], act: Callable[[Views], None]) -> None:
        self.breach = ""
        self.acted = threading.Event()
        self._cluster, self._is_seen, self._act = cluster, is_seen, act
        self._views: Views = {}
        self._lock = threading.Lock()
        self._ending = threading.Event()
        self._own_entries: dict[tuple[str, int, int], int] = {}
        self._appliers: dict[tuple[str, int], int] = {}
        self._threads = [threading.Thread(target=self._look, args=(node,), daemon=True) for node in cluster.running()]

    def __enter__(self) -> Watch:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        for thread in self._threads:
            thread.join()

    def _look(self, node: int) -> None:
        caller = Caller(self._cluster.place(node), 2.0)
        while not self._ending.is_set():
            try:
                status, view = caller.call("GET", "/v1/cluster")
            except OSError:
                time.sleep(0.01)
                continue
            if status == 200:
                self._take(node, view)
        caller.close()

    def _take(self, node: int, view: View) -> None:
        with self._lock:
            self._views[node] = view
            self._look_for_two()
            if not self.acted.is_set() and self._is_seen(self._views):
                self._act(dict(self._views))
                self.acted.set()

    def _look_for_two(self) -> None:
        """Never two clusters, and never two rival leaders of a group in one term."""
        ids = {view["cluster_id"] for view in self._views.values()} - {None}
        if len(ids) > 1:
            self.breach = f"the nodes are part of {len(ids)} clusters"
        # Leaders are ordered by term and node id, so a member with a higher id can take over within a term.
        # Only one of them may apply an entry of that term. A leader's log ends with such an entry.
        for node, view in self._views.items():
            for name, group in view["groups"].items():
                if group["role"] != "leader":
                    continue
                term = group["term"]
                own_entry = self._own_entries.setdefault((name, term, node), group["last_log_index"])
                if group["applied_index"] >= own_entry and (first := self._appliers.setdefault((name, term), node)) != node:
                    self.breach = f"nodes {first} and {node} have both applied entries as leaders of group {name} in term {term}"


class Strike:
    """The kill: of the command, of a node, or of the one that leads the global group at that moment. There is one, whoever strikes:
    a step may be seen just when the wait for it is given up."""

    def __init__(self, cluster: Cluster, victim: str, command: Command) -> None:
        self.killed: int | None = None
        self._cluster, self._victim, self._command = cluster, victim, command
        self._lock, self._has_struck = threading.Lock(), False

    def __call__(self, views: Views) -> None:
        with self._lock:
            if not self._has_struck:
                self._has_struck = True
                self._strike(views)

    def _strike(self, views: Views) -> None:
        if self._victim == COMMAND:
            self._command.kill()
            return
        if self._victim == LEADER:
            # Before there is one, the node that will form the group.
            self.killed = leader_of(views, GLOBAL) or min(self._cluster.running())
        else:
            self.killed = int(self._victim.removeprefix("node-"))
        self._cluster.kill(self.killed)
