"""The part of a pool of SDK clients that the blocking and the asyncio router share."""

from __future__ import annotations

import copy
import functools
import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Callable, Optional

from .._core.durations import seconds
from .._core.log import log, warn_once
from .._core.state import Core
from .._providers.profiles import data
from ..errors import RateQueueError
from . import controls, httpx_like, isolation, sdk_errors
from .attempt import Attempt
from .health import Health
from .policy import Policy

FAILOVER_WAIT = 60.0
"""Seconds for which a request waits for the other deployments. They may be paused, and the one that failed may recover."""


@dataclass(frozen=True)
class Member:
    name: str
    """The resource, which may contain ``{model}`` and ``{lane}``."""
    client: Any
    """A wrapped SDK client."""
    provider: str
    _latest: list[Any] = field(default_factory=lambda: [(None, "", "")], init=False, repr=False, compare=False)
    """The base URL, the path and the result of the last :meth:`url_of`."""

    def url_of(self, path: str) -> str:
        """Returns the URL of a path. The SDK is slow to build one, and each request needs that of every member."""
        base_url, known_path, url = self._latest[0]
        if base_url is not self.client.base_url or known_path != path:
            base_url, url = self.client.base_url, str(self.client._prepare_url(path))
            self._latest[0] = (base_url, path, url)
        return str(url)

    def request(self, *args: Any, **kwargs: Any) -> Any:
        """Calls the SDK's own method. The first member's client is the pool, whose ``request`` is the router's."""
        return type(self.client).request(self.client, *args, **kwargs)

    def close(self) -> Any:
        return type(self.client).close(self.client)


@dataclass
class _Memory:
    """The facts that a RateQueue client retains about one deployment and model."""

    health: Health = field(default_factory=Health)
    uses_own_model: bool = False


class Candidate:
    """A deployment that one request may go to.

    ``{model}`` is the model of the first member's request. If that resource does not exist, it is the model of this member's
    own request, which differs when one of the two is an Azure deployment.
    """

    def __init__(self, core: Core, member: Member, plan: Attempt, path: str) -> None:
        self._plan, self._url = plan, member.url_of(path)
        self.member = member
        self.is_probe = False
        self._clock = core.clock
        self._began = core.clock()
        self._by_first = plan.on(member.name, member.provider, self._url)
        self._memory = core.learned(f"{self._by_first.resource} {member.client.base_url}", _Memory)
        self.health = self._memory.health
        self.attempt = self._by_own if self._memory.uses_own_model else self._by_first

    @functools.cached_property
    def _by_own(self) -> Attempt:
        return self._plan.on(self.member.name, self.member.provider, self._url, own_model=True)

    @property
    def has_other_name(self) -> bool:
        return self._by_own.resource != self._by_first.resource

    def use_other_name(self) -> None:
        self._memory.uses_own_model = self.attempt is self._by_first
        self.attempt = self._by_own if self._memory.uses_own_model else self._by_first

    def record_cancellation(self, error: BaseException) -> None:
        if self.is_probe or self.health.counts_cancellation(self._began, self._clock()):
            self.record_failure(error)

    def record_failure(self, error: BaseException) -> None:
        # The text of an error may quote a key.
        status = getattr(error, "status_code", None)
        cause, resource = type(error).__name__ if status is None else f"status {status}", self.attempt.resource
        if self.health.record_failure(self._clock(), self.is_probe):
            log.warning("deployment %s keeps failing (%s), so it comes last until a probe succeeds", resource, cause)
        elif isinstance(error, Exception):
            warn_once(("deployment", resource, cause), "deployment %s failed (%s)", resource, cause)


def preferred(candidates: Sequence[Candidate], now: float) -> list[Candidate]:
    """Returns the candidates that are up or due for a probe, or all of them if none is up."""
    for each in candidates:
        each.is_probe = each.health.claim_probe(now)
    if all(each.health.is_down for each in candidates):
        return list(candidates)
    return [each for each in candidates if each.is_probe or not each.health.is_down]


@dataclass(frozen=True)
class Deployments:
    """Wrapped clients of one SDK, in order of preference."""

    package: str
    policy: Policy
    """The policy of the first member, whose settings apply to all."""
    members: Sequence[Member]
    isolate: bool

    @property
    def first(self) -> Any:
        return self.members[0].client

    def plan(self, options: Any) -> Optional[Attempt]:
        """Plans a request from the SDK's options. Returns None if it generates nothing, and so stays with the first member."""
        if options.method.lower() != "post" or not isinstance(options.json_data, Mapping) or options.files:
            return None
        defaults = {
            **controls.as_dict(self.first._client.headers),
            **controls.as_dict(_texts(self.first._custom_headers)),
        }
        headers = controls.find(defaults)
        headers.update((name.lower(), value) for name, value in _texts(options.headers or {}).items())
        # The SDK builds a request only with credentials, which may have to be fetched, and the winner is not known yet.
        request = httpx_like.library(self.first._client).Request(
            "POST",
            self.members[0].url_of(options.url),
            headers=headers,
            content=json.dumps({**options.json_data, **(options.extra_json or {})}, default=str),
        )
        plan = httpx_like.plan(self.policy, request).attempt
        return plan if plan is not None and plan.has_prompt else None

    def options_for(self, member: Member, options: Any) -> Any:
        """Returns a copy of the SDK's options of a request, for one member."""
        options = copy.copy(options)
        if self._is_isolated(member):
            if options.headers:
                options.headers = isolation.fields(options.headers, "header")
            if options.params:
                options.params = isolation.fields(options.params, "parameter")
        return options

    def copy_for(self, member: Member, make_copy: Callable[..., Any], changes: Mapping[str, Any]) -> Any:
        """Copies one member's client with the arguments of the pool's ``with_options``."""
        if not self._is_isolated(member):
            return make_copy(**changes)
        client = make_copy(**isolation.settings(changes))
        if changes.get("http_client") is not None:
            isolation.screen_http_client(client._client)
        return client

    def _is_isolated(self, member: Member) -> bool:
        own, first = member.client.base_url, self.first.base_url
        return self.isolate and (own.scheme, own.host, own.port) != (first.scheme, first.host, first.port)

    def failover_options(self, plan: Attempt) -> dict[str, Any]:
        timeout = plan.options.get("timeout")
        return {**plan.options, "timeout": FAILOVER_WAIT if timeout is None else min(seconds(timeout), FAILOVER_WAIT)}

    def adopt(self, error: RateQueueError, options: Any) -> None:
        """Makes the error of a request's acquire also one of the SDK."""
        request = httpx_like.library(self.first._client).Request("POST", self.first._prepare_url(options.url))
        sdk_errors.adopt(error, self.package, request)

    def is_retryable(self, error: Optional[BaseException]) -> bool:
        """Returns True for an error of the SDK that may not recur, even at the same deployment."""
        if (status := self._status(error)) is not None:
            return status in data()["pools"]["retryable"] or status >= 500
        return isinstance(error, sys.modules[self.package].APIConnectionError)

    def concerns_deployment(self, error: Exception) -> bool:
        """Returns True for an error of the SDK that another deployment may not have."""
        return self.is_retryable(error) or self._status(error) in data()["pools"]["misconfigured"]

    def _status(self, error: Any) -> Optional[int]:
        """Returns the status with which a deployment has responded. RateQueue's own errors may also have one."""
        is_status = isinstance(error, sys.modules[self.package].APIStatusError)
        return int(error.status_code) if is_status and not isinstance(error, RateQueueError) else None


def _texts(headers: Mapping[str, Any]) -> dict[str, str]:
    """Returns an SDK's headers without its instructions, such as ``Omit``."""
    return {name: value for name, value in headers.items() if isinstance(value, str)}
