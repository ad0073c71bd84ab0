"""Raises the caps of one template and one tenant, lowers those of another of each, and then restores them all."""

from copies_changes import Administrator
from copies_tenants import CAPS
from stage import Stage

_FACTORS = (0.6, 1.6)


def strike(stage: Stage) -> dict[str, object]:
    administrator = Administrator(stage, stage.ids)
    templates, tenants = stage.random.sample(list(CAPS), 2), administrator.active_tenants(2)
    for template, tenant, factor in zip(templates, tenants, _FACTORS, strict=True):
        administrator.scale_template(template, factor)
        administrator.override(tenant, factor)
    stage.hold(5, 7)
    for template, tenant in zip(templates, tenants, strict=True):
        administrator.scale_template(template, 1)
        administrator.remove_override(tenant)
    return {"lowered": [templates[0], tenants[0]], "raised": [templates[1], tenants[1]]}
