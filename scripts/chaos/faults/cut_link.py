"""The link between the global leader's region and one other fails. Leadership must move to the third region."""

from global_probe import require_service
from stage import Stage

_SERVED_WITHIN_S = 20.0


def strike(stage: Stage) -> dict[str, object]:
    home = stage.node(stage.leader("global")).region
    other = stage.random.choice([region for region in stage.nodes.plan.region_numbers() if region != home])
    stage.cut_link(home, other)
    served_s = require_service(stage, stage.ids, _SERVED_WITHIN_S, f"the link of regions {home} and {other} was cut")
    away_s = stage.hold(0.5, 2)
    stage.heal()
    stage.wait_ready()
    return {"regions": [home, other], "served_s": served_s, "away_s": away_s}
