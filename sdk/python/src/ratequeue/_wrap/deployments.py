"""The part of a pool of SDK clients that the blocking and the asyncio router share."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Optional

from .._core.durations import seconds
from . import httpx_like
from .policy import Attempt, Policy

FAILOVER_WAIT = 60.0
"""Seconds for which a request waits for the other deployments. They may be paused, and the one that failed may recover."""


@dataclass(frozen=True)
class Member:
    client: Any
    """A wrapped SDK client."""
    provider: str


@dataclass(frozen=True)
class Deployments:
    """Wrapped clients of one SDK by resource name, in order of preference."""

    package: str
    policy: Policy
    """The policy of the first member, whose settings apply to all."""
    members: Mapping[str, Member]

    @property
    def first(self) -> Any:
        return next(iter(self.members.values())).client

    def plan(self, options: Any) -> Optional[Attempt]:
        """Plans a request from the SDK's options. Returns None if it generates nothing, and so stays with the first member."""
        if options.method.lower() != "post" or not isinstance(options.json_data, Mapping) or options.files:
            return None
        # The SDK builds a request only with credentials, which may have to be fetched, and the winner is not known yet.
        request = httpx_like.library(self.first._client).Request(
            "POST",
            self.first._prepare_url(options.url),
            headers={name: value for name, value in (options.headers or {}).items() if isinstance(value, str)},
            content=json.dumps({**options.json_data, **(options.extra_json or {})}, default=str),
        )
        plan = httpx_like.attempt(self.policy, request)
        return plan if plan is not None and plan.has_prompt else None

    def candidates(self, plan: Attempt) -> dict[Attempt, Member]:
        members = self.members.items()
        return {plan.on(name, member.provider, str(member.client.base_url)): member for name, member in members}

    def failover_options(self, plan: Attempt) -> dict[str, Any]:
        timeout = plan.options.get("timeout")
        return {**plan.options, "timeout": FAILOVER_WAIT if timeout is None else min(seconds(timeout), FAILOVER_WAIT)}

    def is_retryable(self, error: Exception) -> bool:
        """Returns True for an error of the SDK that another deployment may not have."""
        sdk = sys.modules[self.package]
        if isinstance(error, sdk.APIStatusError):
            return bool(error.status_code in (408, 429) or error.status_code >= 500)
        return isinstance(error, sdk.APIConnectionError)
