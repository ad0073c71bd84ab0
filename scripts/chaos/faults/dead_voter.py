"""A node dies, and then another region is lost. The five remaining nodes must keep serving global resources."""

from global_probe import require_service
from stage import Stage

_SERVED_WITHIN_S = 15.0


def strike(stage: Stage) -> dict[str, object]:
    own, lost = stage.random.sample(sorted(stage.regions), 2)
    # With one voter for each region, it would be the lowest id.
    dead = [min(stage.regions[own]), *stage.regions[lost]]
    stage.kill(dead[0])
    stage.hold(0.2, 1.5)
    stage.kill(*dead[1:])
    survivors = [node for node in stage.ids if node not in dead]
    served_s = require_service(stage, survivors, _SERVED_WITHIN_S, f"the loss of nodes {dead}")
    away_s = stage.hold(0.5, 2)
    stage.start(*dead)
    stage.wait_ready()
    return {"nodes": dead, "served_s": served_s, "away_s": away_s}
