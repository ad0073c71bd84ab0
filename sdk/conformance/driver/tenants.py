"""Tenants that each have a budget."""

from __future__ import annotations

from urllib.parse import quote

from .admin import Admin
from .meters import create_priced, create_template, per_day


class Tenants:
    """A template that gives every tenant an ample budget."""

    def __init__(self, node: Admin) -> None:
        self._node = node
        self.prefix = create_template(node, limits={"cap": per_day(10**9, "spend")}).removesuffix("m")
        self._resources: list[str] = []

    def create_resource(self, *tenants: str) -> str:
        """Creates a priced resource that charges these tenants, which may have placeholders."""
        self._resources.append(create_priced(self._node, budgets=[self.prefix + each for each in tenants]))
        return self._resources[-1]

    def spent(self, tenant: str) -> int:
        """Returns a tenant's spend in millionths, once none of the resources has a lease."""
        for name in self._resources:
            self._node.await_stats(name, held=0)
        usage = self._node.request("GET", f"/resources/{quote(self.prefix + tenant, safe='')}/usage")
        return int(usage["limits"]["cap"]["used"])


def own_headers(request: dict[str, dict[str, str]]) -> list[str]:
    """Returns the headers of a provider's request that are meant only for a client or the proxy."""
    return [name for name in request["headers"] if name.startswith("ratequeue-")]
