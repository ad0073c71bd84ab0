"""Two callers of a resource with one slot, which no client uses: one holds it, the other waits."""
from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

from call import Caller
from simulated import Simulated
from workload import Resource

# Longer than any fault.
_LONG_MS = 60_000


@dataclass
class Pair:
    stage: Simulated
    path: str
    leases: list[str]

    def states(self) -> list[str]:
        """Of the lease, and of the place. To ask is a sign of life."""
        return [self.stage.ask("GET", f"/v1/leases/{lease}")[1].get("state") for lease in self.leases]

    def waits(self, node: int) -> bool:
        """Whether the place is there, as far as a node knows. This is no sign of life."""
        return bool(self.stage.nodes.get(self.stage.node(node), f"{self.path}/leases?state=waiting")[1]["items"])


@contextlib.contextmanager
def pair(stage: Simulated, placement: str, node: int) -> Iterator[Pair]:
    """Both have come through the node, where the one that waits has a call open."""
    resource = Resource(f"pair-{placement}", placement, {"slots": {"kind": "concurrency", "quota": 1}})
    path = f"/v1/resources/{resource.name}"
    stage.change("put", path, resource.name, f"put-{resource.name}", resource.spec())

    with contextlib.closing(Caller(stage.node(node).http)) as there:
        def acquire(**asks: int) -> str:
            return str(stage.until(f"node {node} answers", lambda: there.said("POST", f"{path}/acquire", asks).get("id"), 10.0))

        leases = [acquire(ttl_ms=_LONG_MS), acquire(wait_ms=_LONG_MS, hold_ms=0)]
    with contextlib.closing(stage.begin_call(node, "GET", f"/v1/leases/{leases[1]}?wait_ms=30000")):
        yield Pair(stage, path, leases)
    for lease in reversed(leases):
        stage.ask("POST", f"/v1/leases/{lease}/release", {})
