"""A cluster, the provider and some workers, with the means to send requests and to read their bill."""

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import asdict, dataclass, field, replace
from decimal import Decimal
from pathlib import Path

from cluster_api import ClusterApi
from endings import budget
from instructions import Call, Progress
from workers import DEADLINE_S, Setup, Worker

from invoice import resources
from invoice.kinds import Kind, body_of
from invoice.ledger import Entry
from invoice.provider import Plan, Provider

STOP_AFTER = 2
"""The chunks of text that the program reads from a stopped stream."""


@dataclass
class Tenant:
    lane: str
    prompt: int
    """The tokens of each prompt."""
    output: int
    """The tokens of each response."""
    sent: list["Sent"] = field(default_factory=list)

    @property
    def budget(self) -> str:
        return f"tenant:{self.lane}"

    @property
    def entries(self) -> list[Entry]:
        return [entry for each in self.sent for entry in each.entries]


@dataclass
class Sent(Progress):
    call: Call
    entries: list[Entry]
    """The provider's bills for this call."""
    leaked: list[str]


class Stage:
    def __init__(self, node_urls: str) -> None:
        self.workers: list[Worker] = []
        self._node_urls = node_urls
        self.api = ClusterApi(node_urls.split(","))
        self.provider = Provider()
        self._sent: dict[str, Sent] = {}
        self._proxies: dict[tuple[Worker, str], str] = {}
        self._prefixes: dict[str, int] = {}
        self._defined: set[str] = set()
        self._tenants = itertools.count()

    async def start(self, clients: Sequence[str], directory: Path, script: Path, background_release: bool) -> None:
        """Starts one process for each of `clients`."""
        self._provider_url = await self.provider.start()
        setup = Setup(directory, script, self._provider_url, self._node_urls, background_release)
        self.workers = [Worker(kind, setup, self._sent) for kind in clients]
        await asyncio.gather(*(worker.start(self._provider_url) for worker in self.workers))
        for name in ("tenant", "member"):
            await self.api.request("PUT", f"templates/{name}s", json={**budget(), "match": f"{name}:*"})

    async def stop(self) -> None:
        await asyncio.gather(self.api.close(), *(worker.kill() for worker in self.workers))
        await self.provider.stop()

    def tenant(self, name: str, prompt: int, output: int) -> Tenant:
        return Tenant(f"{name}-{next(self._tenants)}", prompt, output)

    async def prepare(self, kind: Kind) -> None:
        """Creates the resources of a kind, and starts its proxies. Each worker has its own."""
        for name in set(kind.resources) - self._defined:
            await self.api.request("PUT", path_of(name), json=resources.definition(name))
            self._defined.add(name)
        for worker in self.workers:
            resource = proxied_resource(worker, kind)
            if resource and worker.kind in kind.clients and (worker, resource) not in self._proxies:
                self._proxies[worker, resource] = await worker.start_proxy(resource)

    def send(
        self, worker: Worker, kind: Kind, tenant: Tenant, delay: Callable[[], Awaitable[object]] | None = None
    ) -> Sent:
        name = f"call-{len(self._sent)}"
        prompt = (name if kind.cache is None else tenant.lane).ljust(4 * tenant.prompt, ".")
        metadata = {"user": kind.user} if kind.user else {}
        call = Call(name, tenant.lane, metadata, kind.api, body_of(kind, prompt), kind.naming, dict(kind.headers))
        call.route = replace(kind.route, url=self._url(worker, kind))
        call.leave_at = STOP_AFTER if kind.stopped else None
        if kind.in_headers or (worker.kind, kind.naming) == ("proxy", "options"):
            call.name_tenant_in_headers()
        self.provider.plans[name] = Plan(tenant.output, STOP_AFTER if kind.stopped else None, delay)
        sent = self._sent[name] = Sent(call, self.provider.ledger[name], self.provider.leaked[name])
        tenant.sent.append(sent)
        worker.send(start=[asdict(call)])
        return sent

    def _url(self, worker: Worker, kind: Kind) -> str:
        """Gives each route its own prefix, because an `install` lasts for the life of its process."""
        resource = proxied_resource(worker, kind)
        origin = self._proxies[worker, resource] if resource else self._provider_url
        return f"{origin}/{self._prefixes.setdefault(repr(kind.route), len(self._prefixes))}"

    async def settle(self, kind: Kind, tenants: Iterable[Tenant], timeout_s: float = DEADLINE_S) -> None:
        """Waits until the tenants' calls have returned, and their leases have ended."""
        lanes = {tenant.lane: tenant for tenant in tenants}
        deadline = time.monotonic() + timeout_s
        while running := [each.call.id for tenant in lanes.values() for each in tenant.sent if not each.outcome]:
            assert time.monotonic() < deadline, f"calls hang: {running}"
            await asyncio.sleep(0.01)
        for path in {f"{path_of(name)}/leases" for name in kind.resources}:
            # A lease of the lane `default` has no such field.
            while held := [each for each in await self.api.items(path) if each.get("lane") in (*lanes, None)]:
                assert time.monotonic() < deadline, f"leases have not ended: {held}"
                await asyncio.sleep(0.02)

    async def spend_in(self, budget_name: str) -> int:
        return int((await self.api.request("GET", f"resources/{budget_name}/usage"))["limits"]["spend"]["used"])

    async def set_cap(self, tenant: Tenant, millionths: int) -> None:
        quota = f"{Decimal(millionths) / 10**6:.6f}"
        await self.api.request("PATCH", f"resources/{tenant.budget}", json={"limits": {"spend": {"quota": quota}}})


def path_of(resource: str) -> str:
    return f"resources/{resource.replace('/', '%2F')}"


def proxied_resource(worker: Worker, kind: Kind) -> str | None:
    return kind.route.wrap if worker.kind == "proxy" else kind.proxy
