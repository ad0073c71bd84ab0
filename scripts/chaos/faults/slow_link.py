"""A follower misses about 3 MB of entries, and must catch up over a link of 2 Mbit/s."""

import contextlib
import time

from call import Caller
from stage import Stage
from workload import FRESH

_KBIT_PER_S = 2_000
_BATCHES = 60
_BATCH_ITEMS = 50


def strike(stage: Stage) -> dict[str, object]:
    node = stage.random.choice(stage.others(stage.leader()))
    stage.kill(node)
    metadata = {f"m{n}": "x" * 110 for n in range(8)}
    batch = {"items": [{"resource": FRESH.name, "ttl_ms": 1_000, "metadata": metadata}] * _BATCH_ITEMS}
    with contextlib.closing(Caller(stage.node(stage.leader()).http)) as caller:
        accepted = sum(bool(caller.said("POST", "/v1/acquire:batch", batch)) for _ in range(_BATCHES))
    stage.confirm(accepted > _BATCHES / 2, f"node {node} missed most of the batches")
    with stage.lan.throttling(node, _KBIT_PER_S):
        started = time.monotonic()
        stage.start(node)
        stage.wait_ready(node)
        caught_up_s = time.monotonic() - started
        stage.go_on_without(node)
    return {"node": node, "kbit_per_s": _KBIT_PER_S, "caught_up_s": round(caught_up_s, 1)}
