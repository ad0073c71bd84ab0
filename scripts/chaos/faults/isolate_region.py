"""One region is partitioned for long enough to spend whole caps, and meanwhile a tenant is paused or gets another cap.

If a minute is about to end, the partition lasts until the region must have begun the next one without the global group.
"""

import time

from copies_changes import Administrator
from copies_journal import noting
from copies_recovery import await_connection
from stage import Stage

_PERIOD_END_WITHIN_S = 10.0
_AFTER_PERIOD_END_S = 10.0


def strike(stage: Stage) -> dict[str, object]:
    region = stage.random.choice(list(stage.regions))
    others = [node for node in stage.ids if node not in stage.regions[region]]
    began, period_left_s = time.monotonic(), -time.time() % 60
    # The other regions lose the global group only until it has a leader among them.
    with noting(stage, "outage", regions=list(stage.regions), is_partition=True):
        stage.cut_regions([stage.node(stage.regions[region][0]).region])
        await_connection(stage, others, f"{region} was partitioned")

    administrator = Administrator(stage, others)
    paused, overridden = administrator.active_tenants(2)
    administrator.set_paused(paused, True)
    administrator.override(overridden, stage.random.choice((0.6, 1.6)))
    stage.hold(4, 6)
    administrator.set_paused(paused, False)
    administrator.remove_override(overridden)
    if period_left_s < _PERIOD_END_WITHIN_S:
        time.sleep(max(0.0, began + period_left_s + _AFTER_PERIOD_END_S - time.monotonic()))
    stage.heal()
    return {"isolated": [region], "away_s": round(time.monotonic() - began, 2)}
