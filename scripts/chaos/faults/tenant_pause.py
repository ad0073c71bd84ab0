"""Three tenants are paused for longer than the regions need to learn of it, and then resumed."""

from copies_changes import Administrator
from stage import Stage


def strike(stage: Stage) -> dict[str, object]:
    administrator = Administrator(stage, stage.ids)
    tenants = administrator.active_tenants(3)
    for tenant in tenants:
        administrator.set_paused(tenant, True)
    stage.hold(3.5, 5)
    for tenant in tenants:
        administrator.set_paused(tenant, False)
    return {"tenants": tenants}
