"""HTTP requests and responses as plain data, and the validation of arguments before they are sent.

Only :meth:`AcquireRequest.renew` changes one of these objects. Those that every acquire creates are not frozen, because that
triples the time to create them.
"""

from __future__ import annotations

import functools
import json
import math
import numbers
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Callable, Optional, Union
from urllib.parse import quote

from ..errors import ConfigurationError, RateQueueError
from . import durations
from .durations import Duration
from .names import Id, encode, is_encoded

Load = Union[int, Mapping[str, int]]
"""The size of an acquire: an integer, or one integer per dimension."""
Target = Union[str, Sequence[str]]
"""A resource, or a pool: several resources in order of preference, of which the first to be free grants the lease."""

HOLD_MS_MAX = 5_000
"""Duration of a long poll. The server drops a waiter after 15 s of silence. This plus twice
:data:`.retry.ATTEMPT_TIMEOUT` is less, so the third node is reached in time even if two hang."""
HOLD_MS_FALLBACK = 1_000
"""Duration of a long poll when ``on_unavailable`` is not ``"deny"``, so that a hung node is noticed early."""
HOLD_MS_MIN = 1_000
"""Shortest long poll, even if a gateway closed the previous one sooner."""
FEATURE_NOT_ENABLED = "feature-not-enabled"
"""Error code for a field that the cluster does not accept until all its nodes are upgraded."""
LOAD_MAX = 2**53
DIMENSIONS_MAX = 16
DIMENSION_LENGTH_MAX = 32
METADATA_MAX = 16
POOL_MAX = 16
LANE_MAX = 128
DEFAULT_LANE = "default"
DEFAULT_PRIORITY = 5
DURATION_MS_MAX = 31 * 24 * 3600 * 1000
ACQUIRE_BATCH = "/v1/acquire:batch"
RELEASE_BATCH = "/v1/release:batch"
DEADLINE_HEADER = "ratequeue-deadline-ms"
CANCEL_HEADER = "ratequeue-cancel"
BATCH_ITEMS_MAX = 256
BATCH_BYTES_MAX = 60_000
"""Size of the items in a batch. The server accepts a body of 64 KiB."""
_NAME = re.compile(r"[A-Za-z0-9._:@/+=~%\[\]-]{1,256}\Z")
_DIMENSION = re.compile(r"[a-z][a-z0-9_]{0,31}\Z")
_RESERVED = ("one", "load", "line")
_KEY = re.compile(r"[!-~]{1,128}\Z")
_encode = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode


@dataclass
class BatchItem:
    """A request encoded as one item of a batch."""

    path: str
    """The batch route."""
    encode: Callable[[], str]
    """Called at most once, and not at all for a request that is sent alone."""
    _text: Optional[str] = None

    @property
    def text(self) -> str:
        if self._text is None:
            self._text = self.encode()
        return self._text


@dataclass
class Request:
    """An HTTP request. Every attempt sends it unchanged."""

    method: str
    path: str
    body: Optional[bytes] = None
    headers: Mapping[str, str] = field(default_factory=dict)
    hold: float = 0.0
    """Seconds for which the server may delay its response (a long poll)."""
    without_hold: Optional[Request] = None
    """For a long poll, the variant that returns at once. It is used after an attempt got no response."""
    subject: Optional[str] = None
    """The routing key, such as that of :func:`resource_subject` or :func:`lease_subject`."""
    item: Optional[BatchItem] = None
    """The batch form, if the request can be batched."""

    @property
    def is_cleanup(self) -> bool:
        return CANCEL_HEADER in self.headers


@dataclass
class Response:
    """An HTTP response. ``sent`` is the client's clock just before the request was sent."""

    url: str
    status: int
    headers: Mapping[str, str]
    content: bytes
    sent: float

    @property
    def leader(self) -> Optional[str]:
        return self.headers.get("ratequeue-leader")

    def json(self) -> Any:
        try:
            return json.loads(self.content.decode()) if self.content else None
        except ValueError as error:
            raise not_a_node(self) from error


@dataclass(frozen=True)
class NoResponse:
    """A transport failure."""

    url: str
    reason: str
    unsent: bool
    """The request certainly never reached the node."""
    timed_out: bool = False
    tls_failed: bool = False


@dataclass
class AcquireRequest:
    """A validated acquire. Its key and body are the same in every attempt and poll for one queue position."""

    resources: tuple[str, ...]
    """One resource, or the members of a pool."""
    key: str
    load: Load
    fields: Mapping[str, Any]
    """The body without ``hold_ms``."""
    wait: float
    """Seconds to wait in the queue."""
    retry_timeout: Optional[float] = None
    """Overrides the client's ``retry_timeout``."""
    has_given_key: bool = False
    """The caller chose the key, which must therefore name at most one lease."""
    whole_pool: tuple[str, ...] = ()
    """The resources, and any members that a wrapped pool has left out."""

    @property
    def has_timeout(self) -> bool:
        """False for the largest wait, which leaves the timeout to the resource."""
        return self.wait < DURATION_MS_MAX / 1000

    def wait_left(self, elapsed: float) -> float:
        """Returns the seconds to wait in a new queue position. Any less than the largest wait would count as a timeout."""
        return max(self.wait - elapsed, 0.001) if self.has_timeout else self.wait

    def for_part(self, resources: tuple[str, ...], wait: float) -> AcquireRequest:
        """Returns a new request for some members of a pool."""
        fields = {**self.fields, "wait_ms": min(math.ceil(wait * 1000), DURATION_MS_MAX)}
        return replace(self, resources=resources, key=new_key(), fields=fields, wait=wait)

    def renew(self, elapsed: float) -> None:
        """Makes this a request for a new queue position."""
        self.key, self.fields = new_key(), {**self.fields, "wait_ms": math.ceil(self.wait_left(elapsed) * 1000)}

    @property
    def name(self) -> str:
        """The resource or the pool, for messages."""
        return ", ".join(self.resources)

    @property
    def lane(self) -> str:
        return str(self.fields.get("lane", DEFAULT_LANE))

    @property
    def subject(self) -> str:
        """The routing key. All members of a pool that the server accepts have the same leader."""
        return resource_subject(self.resources[0])

    @property
    def queue(self) -> tuple[Any, ...]:
        """Identifies the acquires that the server grants in the order of their arrival."""
        return self.resources, self.fields["priority"], self.lane, "try_in_outage" in self.fields

    @property
    def item(self) -> str:
        """The acquire as an item of a batch."""
        return self._item()

    def http(self, hold_ms: int) -> Request:
        first, is_pool = self.resources[0], len(self.resources) > 1
        pool = {"any_of": self.resources} if is_pool else {}
        return Request(
            "POST",
            "/v1/acquire" if is_pool else f"{resource_path(first)}/acquire",
            _encode({**pool, **self.fields, "hold_ms": hold_ms}).encode(),
            {"idempotency-key": self.key},
            hold_ms / 1000,
            self.http(0) if hold_ms else None,
            resource_subject(first),
            None if hold_ms else BatchItem(ACQUIRE_BATCH, self._item),
        )

    @property
    def cancel_header(self) -> dict[str, str]:
        """Turns a repetition of the acquire into its cleanup."""
        return {CANCEL_HEADER: "shared" if self.has_given_key else "unused"}

    def cleanup(self) -> Request:
        """Returns the request that ends any lease of an abandoned acquire."""
        request = self.http(0)
        return replace(request, headers={**request.headers, **self.cancel_header})

    def _item(self) -> str:
        names = self.resources
        target = {"any_of": names} if len(names) > 1 else {"resource": names[0]}
        return _encode({**target, "key": self.key, **self.fields})

    @property
    def nothing_used(self) -> Load:
        """Zero usage, in the shape of the load."""
        return 0 if isinstance(self.load, int) else dict.fromkeys(self.load, 0)


def acquire_request(
    resource: Target,
    load: Load,
    timeout: Optional[Duration],
    priority: Optional[int],
    ttl: Optional[Duration],
    key: Optional[str],
    metadata: Optional[Mapping[str, str]],
    retry_timeout: Optional[Duration] = None,
    lane: Optional[Id] = None,
) -> AcquireRequest:
    """Validates the arguments of an acquire. Raises :class:`ConfigurationError` that names the invalid one."""
    resources = check_target(resource)
    wait_ms = DURATION_MS_MAX if timeout is None else milliseconds("timeout", timeout, 0)
    priority = DEFAULT_PRIORITY if priority is None else priority
    if not is_integer(priority, 0, 9):
        raise ConfigurationError(f"priority is {priority!r}: expected an integer from 0 (first) to 9 (last)")
    fields: dict[str, Any] = {"load": check_load("load", load), "wait_ms": wait_ms, "priority": int(priority)}
    if lane is not None:
        fields["lane"] = check_lane(lane)
    if ttl is not None:
        fields["ttl_ms"] = milliseconds("ttl", ttl, 1)
    if metadata:
        fields["metadata"] = check_metadata(metadata)
    if key is not None and not (isinstance(key, str) and _KEY.match(key)):
        raise ConfigurationError("idempotency_key: expected 1 to 128 visible ASCII characters")
    retry_seconds = None if retry_timeout is None else check_retry_timeout(retry_timeout)
    pool = resource.whole_pool if isinstance(resource, Members) else resources
    return AcquireRequest(
        resources, key or new_key(), fields["load"], fields, wait_ms / 1000, retry_seconds, bool(key), pool
    )


def check_retry_timeout(duration: Duration) -> float:
    seconds: float = durations.seconds(duration)
    if not is_number(seconds) or not seconds > 0:
        raise ConfigurationError(
            f"retry_timeout is {duration!r}: expected a positive number of seconds, or text such as '1m30s'"
        )
    return seconds


def check_target(target: Target) -> tuple[str, ...]:
    """Returns the names of a resource or a pool. Raises :class:`ConfigurationError`."""
    if isinstance(target, (str, bytes)) or not isinstance(target, Sequence):
        return (check_name(target),)
    names = tuple(map(check_name, target))
    if not 1 <= len(names) <= POOL_MAX or len(set(names)) < len(names):
        raise ConfigurationError(f"invalid pool {target!r}: expected 1 to {POOL_MAX} different resource names")
    return names


def check_lane(lane: Id) -> str:
    """Returns the server's name of a lane."""
    name = encode("lane", lane)
    if len(name) > LANE_MAX:
        raise ConfigurationError(
            f"invalid lane {lane!r}: it has {len(name)} characters when percent-encoded, and at most {LANE_MAX} are allowed"
        )
    return name


def check_metadata(metadata: Mapping[str, str]) -> dict[str, str]:
    pairs = dict(metadata) if isinstance(metadata, Mapping) else {}
    strings = all(isinstance(text, str) for pair in pairs.items() for text in pair)
    if not strings or not 1 <= len(pairs) <= METADATA_MAX:
        raise ConfigurationError(f"metadata: expected a dict of at most {METADATA_MAX} pairs of strings")
    return pairs


def new_key() -> str:
    """Generates an idempotency key."""
    return os.urandom(16).hex()


def check_name(resource: str, kind: str = "resource") -> str:
    is_valid = isinstance(resource, str) and _NAME.match(resource) and ("%" not in resource or is_encoded(resource))
    if not is_valid or resource in (".", ".."):
        raise ConfigurationError(
            f"invalid {kind} name {resource!r}: expected 1 to 256 characters from A-Z a-z 0-9 . _ : @ / + = ~ - [ ], "
            "not percent-encoded, and neither '.' nor '..'. For an id with other characters, use ratequeue.name_part"
        )
    return resource


@functools.lru_cache(maxsize=1024)
def resource_path(resource: str) -> str:
    return f"/v1/resources/{quote(resource, safe='')}"


class Members(list[str]):
    """The members of a wrapped pool that one request may still go to."""

    def __init__(self, names: Iterable[str], whole_pool: Iterable[str]) -> None:
        super().__init__(names)
        self.whole_pool = tuple(dict.fromkeys([*self, *whole_pool]))


class Reservation(dict[str, int]):
    """A valid load whose output is raised above its ``estimate`` until the release."""

    def __init__(self, estimate: Mapping[str, int], output: int) -> None:
        super().__init__(estimate, output=output)
        self.estimate = estimate


def without_reservation(load: Load) -> Load:
    return load.estimate if isinstance(load, Reservation) else load


def check_load(argument: str, load: Load) -> Load:
    """Validates a load, and copies it if it is a map. Raises :class:`ConfigurationError`."""
    if isinstance(load, int) or not isinstance(load, Mapping):
        return check_amount(argument, load, ", or a dict of such integers")
    if isinstance(load, Reservation):
        return load
    checked = {name: check_amount(f"{argument}[{name!r}]", amount) for name, amount in load.items()}
    for name in checked:
        if not isinstance(name, str) or not _DIMENSION.match(name) or name in _RESERVED:
            raise ConfigurationError(
                f"{argument}: invalid dimension {name!r}: expected a letter and up to 31 more characters from a-z, 0-9 "
                f"and _, other than {', '.join(_RESERVED)}"
            )
    if len(checked) > DIMENSIONS_MAX or total(checked) > LOAD_MAX:
        raise ConfigurationError(f"{argument}: expected at most {DIMENSIONS_MAX} dimensions and 2**53 in total")
    return checked


def check_amount(argument: str, amount: int, alternative: str = "") -> int:
    if not is_integer(amount, 0, LOAD_MAX):
        raise ConfigurationError(f"{argument} is {amount!r}: expected an integer from 0 to 2**53{alternative}")
    return int(amount)


def total(load: Load) -> int:
    return load if isinstance(load, int) else sum(load.values())


def is_number(value: Any) -> bool:
    """Returns True for real numbers other than booleans."""
    return isinstance(value, numbers.Real) and not isinstance(value, bool)


def is_integer(value: Any, minimum: int, maximum: int) -> bool:
    """Returns True for a number in the range that has an integer value, such as 2000.0 or a NumPy integer."""
    if type(value) is int:
        return minimum <= value <= maximum
    return is_number(value) and bool(minimum <= value <= maximum and value == int(value))


def milliseconds(argument: str, duration: Duration, min_ms: int) -> int:
    """Converts a duration to milliseconds, rounding up. Raises :class:`ConfigurationError` if it is out of range."""
    seconds: float = durations.seconds(duration)
    ms = math.ceil(round(seconds * 1000, 6)) if is_number(seconds) and 0 <= seconds <= DURATION_MS_MAX else -1
    if not min_ms <= ms <= DURATION_MS_MAX:
        raise ConfigurationError(
            f"{argument} is {duration!r}: expected seconds or text such as '1m30s', from {min_ms / 1000:g} to 31 days"
        )
    return ms


def resource_subject(name: str) -> str:
    return f"resource {name}"


def lease_subject(lease_id: str) -> str:
    """Returns the routing key of a lease: its Raft group, which is the part of its id before the last dot."""
    return f"group {lease_id.rpartition('.')[0]}"


def release(lease_id: str, body: Mapping[str, Any]) -> Request:
    return Request(
        "POST",
        f"/v1/leases/{lease_id}/release",
        _encode(body).encode(),
        subject=lease_subject(lease_id),
        item=BatchItem(RELEASE_BATCH, lambda: release_item(lease_id, body)),
    )


def release_item(lease_id: str, body: Mapping[str, Any]) -> str:
    return _encode({"id": lease_id, **body})


def batch(path: str, subject: Optional[str], items: Sequence[str]) -> Request:
    return Request("POST", path, f'{{"items":[{",".join(items)}]}}'.encode(), subject=subject)


def extend(lease_id: str, ttl_ms: Optional[int]) -> Request:
    body = {} if ttl_ms is None else {"ttl_ms": ttl_ms}
    return Request("POST", f"/v1/leases/{lease_id}/extend", json.dumps(body).encode(), subject=lease_subject(lease_id))


def report(lease_id: str, body: Mapping[str, Any]) -> Request:
    """Builds an extend that carries only feedback, and therefore leaves the deadline unchanged."""
    path, subject = f"/v1/leases/{lease_id}/extend", lease_subject(lease_id)
    return Request("POST", path, json.dumps(body).encode(), subject=subject)


def not_a_node(response: Response) -> RateQueueError:
    return RateQueueError(
        f"{response.url} does not respond like a RateQueue node (status {response.status}): check base_url or RATEQUEUE_URL",
        status=response.status,
    )
