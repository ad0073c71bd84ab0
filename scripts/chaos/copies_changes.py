"""An administrator's changes to the budgets of the scenario `copies`. Each is recorded in the journal."""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING, Any

from call import Caller
from copies_journal import noting
from copies_tenants import CAPS, streams

if TYPE_CHECKING:
    from stage import Stage

_TIMEOUT_S = 5.0
_KNOWN_WITHIN_S = 30.0


class Administrator:
    """Sends changes through the given nodes, which must reach the global group."""

    def __init__(self, stage: Stage, nodes: list[int]) -> None:
        self._stage, self._nodes = stage, nodes

    def active_tenants(self, count: int) -> list[str]:
        return [stream.tenant() for stream in self._stage.random.sample(streams(list(self._stage.regions)), count)]

    def scale_template(self, template: str, factor: float) -> None:
        self._scale(f"/v1/templates/{template}", CAPS[template], factor, template=template)

    def override(self, tenant: str, factor: float) -> None:
        self._scale(f"/v1/resources/tenant:{tenant}", CAPS[tenant.partition("-")[0]], factor, tenant=tenant)

    def remove_override(self, tenant: str) -> None:
        self._send("DELETE", f"/v1/resources/tenant:{tenant}", None, tenant=tenant, caps=None)

    def set_paused(self, tenant: str, is_paused: bool) -> None:
        action = "pause" if is_paused else "resume"
        self._send("POST", f"/v1/resources/tenant:{tenant}/{action}", {}, tenant=tenant, is_paused=is_paused)

    def _scale(self, path: str, usual: dict[str, int], factor: float, **target: str) -> None:
        caps = {limit: round(cap * factor) for limit, cap in usual.items()}
        body = {"limits": {limit: {"quota": cap} for limit, cap in caps.items()}}
        self._send("PATCH", path, body, caps=caps, **target)

    def _send(self, method: str, path: str, body: Any, **change: Any) -> None:
        """Retries with one key, because a second delete would be rejected."""
        stage, key = self._stage, f"change-{time.monotonic_ns()}"

        def response() -> tuple[int, Any] | None:
            address = stage.node(stage.random.choice(self._nodes)).http
            with contextlib.suppress(OSError, ValueError), contextlib.closing(Caller(address, _TIMEOUT_S)) as client:
                status, content = client.call(method, path, body, key)
                return (status, content) if status < 500 else None
            return None

        with noting(stage, "change", **change):
            status, content = stage.until(f"{method} {path} has a response", response, _KNOWN_WITHIN_S)
            stage.require(status < 300, f"{method} {path} was rejected: {content}")
