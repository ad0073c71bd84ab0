"""Parsers for responses. They ignore unknown fields and tolerate unknown states and error codes."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Callable, Optional

from ..errors import (
    AuthError,
    ConfigurationError,
    Conflict,
    LeaseLost,
    LoadTooLarge,
    NotFound,
    Paused,
    QueueFull,
    RateQueueError,
    Rejected,
    Unavailable,
    WaitTimeout,
)
from .names import LANE_REMEDY
from .wire import DURATION_MS_MAX, FEATURE_NOT_ENABLED, Response, is_number, not_a_node

OVERLOADED = "too-many-requests"
NO_EFFECT = ("no-quorum", FEATURE_NOT_ENABLED, "storage-full", OVERLOADED)
"""Codes of transient failures that had no effect."""
NO_LEASE = (
    "lease-ended",
    "lease-expired",
    "lease-not-held",
    "lease-not-found",
    "limit-exceeded",
    "load-exceeds-capacity",
    "paused",
    "queue-full",
    "resource-deleted",
    "resource-not-found",
    "wait-timeout",
)
"""Codes after which an acquire certainly has no lease."""


@dataclass
class LeaseView:
    """A waiting or held lease, as a node reported it. Times are in seconds."""

    id: str
    resource: str
    state: str
    fencing_token: int
    charged: Mapping[str, int]
    expires_in: float
    waited: float
    position: int
    retry_after: float
    deferred: bool = False
    """The grant was delivered late, and waits to be charged against the rate limits again."""
    fast: bool = False
    """The lease was granted from a node's block, without waiting for a commit."""
    budgets: Optional[Mapping[str, Mapping[str, int]]] = None
    over_budget: Sequence[str] = ()
    spend: Optional[int] = None
    """Replaced by the final spend after the release."""
    ratelimit: object = None
    """The unparsed ``RateLimit`` header."""
    ratelimit_policy: object = None
    observers: list[Callable[[Mapping[str, Any]], None]] = field(default_factory=list, compare=False, repr=False)
    """Functions that wait for the result of the release."""

    @property
    def is_billed(self) -> bool:
        return self.spend is not None or bool(self.budgets)

    def settle(self, response: Mapping[str, Any]) -> None:
        """Records the body of the response to the release, which is empty if that has failed for good."""
        if isinstance(response.get("spend"), int):
            self.spend = response["spend"]
        while self.observers:
            try:
                observer = self.observers.pop()
            except IndexError:  # Another thread has repeated the release.
                return
            observer(response)


def lease(response: Response) -> LeaseView:
    """Parses a lease. Raises :class:`LeaseLost` if it has ended, and :class:`RateQueueError` for any other body."""
    body = response.json()
    try:
        state = body["state"]
        if not isinstance(state, str):
            raise TypeError
        if state not in ("waiting", "held"):
            raise _lease_lost(f"{body['resource']}: the lease has ended.", "lease-ended", state, response.status, None)
        return LeaseView(
            id=body["id"],
            resource=body["resource"],
            state=state,
            fencing_token=body.get("fencing_token", 0),
            charged=body.get("charged", {}),
            expires_in=body.get("expires_in_ms", 0) / 1000,
            waited=body.get("waited_ms", 0) / 1000,
            position=body.get("position", 0),
            retry_after=body.get("retry_after_ms", 0) / 1000,
            deferred=body.get("deferred") is True,
            fast=body.get("fast") is True,
            budgets=body.get("budgets"),
            over_budget=body.get("over_budget") or (),
            spend=body.get("spend"),
            ratelimit=_ratelimit(response, body),
            ratelimit_policy=body.get("ratelimit_policy") or response.headers.get("ratelimit-policy"),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise not_a_node(response) from error


def released(response: Response) -> dict[str, Any]:
    """Returns the body of the response to a release, which is empty if it is invalid."""
    return _object(response)


def batch_items(response: Response, count: int) -> Optional[list[Response]]:
    """Splits the response to a batch of ``count`` items. Returns None for any other response."""
    try:
        items = [(int(item["status"]), json.dumps(item).encode()) for item in json.loads(response.content)["items"]]
    except (ValueError, KeyError, TypeError, OverflowError):
        return None
    if response.status != 200 or len(items) != count:
        return None
    return [Response(response.url, status, response.headers, content, response.sent) for status, content in items]


def batch_objects(response: Response, count: int) -> list[dict[str, Any]]:
    """Returns the ``count`` items in the response to a batch. For any other response, they are empty."""
    items = _object(response).get("items")
    is_batch = response.status == 200 and isinstance(items, list) and len(items) == count
    return [item if isinstance(item, dict) else {} for item in items or ()] if is_batch else [{}] * count


def still_waiting(response: Response) -> Optional[set[str]]:
    """Returns the ids of the waiting leases in the response to a batch of acquires, or None for any other response."""
    try:
        return {item["id"] for item in json.loads(response.content)["items"] if item["status"] == 202}
    except (ValueError, KeyError, TypeError):
        return None


def warnings(response: Response) -> list[str]:
    """Returns the warnings in a successful response."""
    # Most responses have none, and need not be parsed twice.
    return warnings_in(_object(response)) if b'"warnings"' in response.content else []


def warnings_in(body: Mapping[str, Any]) -> list[str]:
    found = body.get("warnings")
    return [text for text in found if isinstance(text, str)] if isinstance(found, list) else []


def view(response: Response) -> dict[str, Any]:
    """Parses a JSON object or an empty body. Raises :class:`RateQueueError` for anything else."""
    body = response.json()
    if body is None:
        return {}
    if not isinstance(body, dict):
        raise not_a_node(response)
    return body


def page(response: Response) -> tuple[list[dict[str, Any]], Optional[str]]:
    """Parses a page of a list into its items and the next cursor. Raises :class:`RateQueueError`."""
    body = view(response)
    items, cursor = body.get("items"), body.get("next_cursor")
    if not isinstance(items, list) or not (cursor is None or isinstance(cursor, str)):
        raise not_a_node(response)
    return items, cursor


_ADVICE = {
    "unauthenticated": "Pass api_key or set RATEQUEUE_API_KEY.",
    "queue-full": "Try again after retry_after.",
    "forbidden": "Use an API key with the required scope.",
    "load-exceeds-capacity": "Split the work into smaller loads, or raise the limit.",
    "lease-ended": "Acquire again, with a new idempotency_key if you passed one.",
    "lease-expired": "Stop the work and acquire again. If this happens often, use a longer ttl.",
}
_ADVICE_BY_STATE = {
    "cancelled": "Acquire again. Unless it was released, this process was silent for 15 s or more.",
    "lapsed": "Acquire again. It was granted while this process was disconnected, and not claimed within queue.claim_ms.",
    "released": "Omit idempotency_key, or use each key for one acquire only.",
}
# The server's details for these codes refer to the HTTP API, so they are replaced.
_DETAILS = {
    "lease-ended": "The lease of this request has ended.",
    "resource-not-found": "The resource does not exist. Create it with client.resources.put, or a template for it.",
    "limit-exceeded": "The load cannot be granted now and timeout is 0. Set a timeout to wait, or try again after retry_after.",
    "paused": "The resource is paused and timeout is 0. Set a timeout to wait, or try again after retry_after.",
    "wait-timeout": "The lease was not granted in time. Use a longer timeout, and raise the resource's "
    "queue.max_wait_ms if it is set.",
}
_BUDGET_DETAILS = {
    "limit-exceeded": "The budget {} cannot fit the load. A request never waits for a budget: raise it, or try again after "
    "retry_after.",
    "paused": "The budget {} is paused. A request never waits for a budget: resume it with client.resources.resume.",
}
_EARMARK_DETAIL = (
    "The rest of the budget {} is earmarked for requests that are still running. Set a timeout to wait for them, "
    "or try again."
)
_EARLY_DETAILS = {
    "limit-exceeded": "The load cannot be granted within the wait that timeout and queue.max_wait_ms allow. Try again after "
    "retry_after.",
    "paused": "The resource is paused for longer than the request may wait. Try again after retry_after.",
}
# Replaces the advice to wait longer, by the start of an entry of ``violated``.
_TIMEOUT_CAUSES = {
    "pause:manual": "The resource is paused. Resume it with client.resources.resume.",
    "pause:throttled": "The resource is paused after a 429 from the provider. Try again after retry_after.",
    "lane:": "Its lane has reached its max. Try again after retry_after, or raise the lane's max.",
}
_BLOCKED = {"limit-exceeded": Rejected, "paused": Paused, "queue-full": QueueFull, "wait-timeout": WaitTimeout}
_BY_CODE: dict[str, type[RateQueueError]] = {
    "load-exceeds-capacity": LoadTooLarge,
    "lease-ended": LeaseLost,
    "lease-expired": LeaseLost,
    "lease-not-held": LeaseLost,
    "lease-not-found": LeaseLost,
    "resource-not-found": NotFound,
    "resource-deleted": NotFound,
    "template-not-found": NotFound,
    "template-conflict": Conflict,
    "template-in-use": Conflict,
    "usage-would-be-lost": Conflict,
    "version-conflict": Conflict,
    "placement-conflict": Conflict,
    "idempotency-conflict": Conflict,
}


def error(response: Response) -> RateQueueError:
    """Converts an error response to an exception. An unknown code is classified by its status."""
    problem, status = _problem(response), response.status
    if problem is None:
        if _is_gateway_failure(status):
            return Unavailable(f"a gateway at {response.url} responded with status {status}", status=status)
        return not_a_node(response)
    budget = _text(problem.get("budget"))
    failure = _from_problem(response, problem, budget)
    failure.budget, failure.field = budget, _text(problem.get("field"))
    failure._expired_lease = _text(problem.get("lease"))
    if isinstance(failure, LoadTooLarge):
        failure.limit = _text(problem.get("limit"))
        failure.cost, failure.capacity = _count(problem.get("cost")), _count(problem.get("capacity"))
    elif isinstance(failure, Conflict):
        failure.affected = _text(problem.get("affected"))
    elif isinstance(failure, ConfigurationError) and isinstance(placements := problem.get("placements"), dict):
        failure.placements = {name: placement for name, placement in placements.items() if isinstance(placement, str)}
    return failure


def explain_early_rejection(failure: RateQueueError) -> None:
    """Corrects the advice to set a timeout, for an acquire that had one."""
    if failure.code in _EARLY_DETAILS:
        failure.args = (str(failure).replace(_DETAILS[failure.code], _EARLY_DETAILS[failure.code]),)


def _from_problem(response: Response, problem: Mapping[str, Any], budget: Optional[str]) -> RateQueueError:
    code, status = problem["code"], response.status
    prefix = f"{problem['resource']}: " if problem.get("resource") else ""
    violated = tuple(problem.get("violated") or ())
    detail = _BUDGET_DETAILS.get(code, "").format(budget) if budget else _detail(code, violated)
    if is_earmarked(violated):
        detail = _EARMARK_DETAIL.format(budget)
    text = f"{prefix}{detail or problem.get('detail') or problem.get('title') or code}"
    if budget and problem.get("field") == "lane":
        text = f"{text} {LANE_REMEDY}"
    if violated and code != "paused":
        text = f"{text} Blocked by: {', '.join(violated)}."

    if _BY_CODE.get(code) is LeaseLost:
        state = "expired" if code == "lease-expired" else _text(problem.get("state"))
        return _lease_lost(text, code, state, status, problem.get("request_id"))

    message = " ".join(filter(None, [text, _ADVICE.get(code), f"({code})"]))
    common: dict[str, Any] = {"code": code, "status": status, "request_id": problem.get("request_id")}
    retry_after = _retry_after(response, problem)
    if code not in _BLOCKED and (status >= 500 or code == OVERLOADED):
        delay = retry_after if code == OVERLOADED else None
        return Unavailable(message, no_effect=code in NO_EFFECT, retry_after=delay, **common)
    if code in _BLOCKED or status == 429:
        blocked = _BLOCKED.get(code, Rejected)(message, retry_after=retry_after, violated=violated, **common)
        blocked._ratelimit = _ratelimit(response, problem)
        return blocked
    return _BY_CODE.get(code, AuthError if status in (401, 403) else ConfigurationError)(message, **common)


def is_earmarked(violated: Sequence[str]) -> bool:
    """Returns True if only the earmarks of other leases have blocked an acquire."""
    return bool(violated) and all(name.startswith("earmark:") for name in violated)


def _detail(code: str, violated: tuple[str, ...]) -> Optional[str]:
    for start, cause in _TIMEOUT_CAUSES.items():
        if code == "wait-timeout" and any(name.startswith(start) for name in violated):
            return f"The lease was not granted in time. {cause}"
    return _DETAILS.get(code)


def is_problem(response: Response) -> bool:
    """Returns True for an error response from a node, as opposed to one from a gateway."""
    return _problem(response) is not None


def from_gateway(failure: RateQueueError) -> bool:
    """Returns True if a gateway responded in place of a node."""
    return failure.code is None and failure.status is not None and _is_gateway_failure(failure.status)


def _lease_lost(text: str, code: str, state: Optional[str], status: int, request_id: Optional[str]) -> LeaseLost:
    advice, label = _ADVICE.get(code), code
    if code == "lease-ended" and state is not None:
        advice, label = _ADVICE_BY_STATE.get(state, advice), f"{code}, {state}"
    message = " ".join(filter(None, [text, advice, f"({label})"]))
    return LeaseLost(message, state=state, code=code, status=status, request_id=request_id)


def _count(value: object) -> Optional[int]:
    return value if type(value) is int and value >= 0 else None


def _is_gateway_failure(status: int) -> bool:
    # A gateway sends 408 when it did not receive the whole request in time.
    return status >= 500 or status == 408


def _ratelimit(response: Response, body: Mapping[str, Any]) -> object:
    # An item of a batch has a field in place of the header.
    return body.get("ratelimit") or response.headers.get("ratelimit")


def _retry_after(response: Response, problem: Mapping[str, Any]) -> Optional[float]:
    ms, header = problem.get("retry_after_ms"), response.headers.get("retry-after", "")
    if ms is None and header.isascii() and header.isdigit():
        ms = float(header) * 1000
    return min(ms, DURATION_MS_MAX) / 1000 if ms is not None and ms >= 0 else None


def _problem(response: Response) -> Optional[dict[str, Any]]:
    problem = _object(response)
    after, violated = problem.get("retry_after_ms"), problem.get("violated")
    if not isinstance(problem.get("code"), str) or (after is not None and not is_number(after)):
        return None
    if violated is not None and not (isinstance(violated, list) and all(isinstance(name, str) for name in violated)):
        return None
    return problem


def _object(response: Response) -> dict[str, Any]:
    try:
        body = response.json()
    except RateQueueError:
        return {}
    return body if isinstance(body, dict) else {}


def _text(value: Any) -> Optional[str]:
    return value if isinstance(value, str) else None
