"""Checks that a node serves global resources while a fault lasts."""

import contextlib
import time

from call import Caller
from stage import Stage

# A resource of the multi-region workload. Reading its stats needs the global leader and its quorum.
_PATH = "/v1/resources/world/stats"
_TIMEOUT_S = 3.0
_PAUSE_S = 0.2


def require_service(stage: Stage, nodes: list[int], within_s: float, fault: str) -> float:
    """Records a violation for each node that does not serve within the time. Returns the seconds until all did."""
    began = time.monotonic()
    for node in nodes:
        with contextlib.closing(Caller(stage.node(node).http, _TIMEOUT_S)) as client:
            while not (is_served := bool(client.said("GET", _PATH))) and time.monotonic() < began + within_s:
                time.sleep(_PAUSE_S)
        stage.require(is_served, f"node {node} serves no global resource {within_s:.0f} s after {fault}")
    return round(time.monotonic() - began, 2)
