"""The record of a run, which is kept as result.json. Times are seconds after the fault begins."""

from __future__ import annotations

from typing import TypedDict

# The limits of the scarce resources: grants in a sliding window, and grants for each tenant. A lock has one slot.
RATE_QUOTA = 2
RATE_WINDOW_S = 3
TENANT_CAP = 2


class Grant(TypedDict):
    # The worker's region and its resource, such as "home/global".
    stream: str
    resource: str
    tenant: str | None
    # None if the lease had expired on arrival.
    token: int | None
    sent: float
    received: float
    # The earlier of the release and the expiry that the response announced.
    ended: float


class Record(TypedDict):
    began: str
    sick_node: int
    links: list[tuple[int, int]]
    stopped_node: int | None
    # The groups that the stopped node led.
    stopped_led: list[str]
    # The time, the group and the new leader.
    elections: list[tuple[float, str, int]]
    # The streams that measure work.
    streams: list[str]
    grants: list[Grant]
    # The time, the stream and the error of each failed acquire.
    errors: list[tuple[float, str, str]]
    # The name of each probe of the regional copies, and whether it passed.
    probes: list[tuple[str, bool]]
    # The grants that each resource of `streams` has counted at the end.
    counted: dict[str, int]
    # The acquires that the nodes have shed as overload.
    shed: int
    # Violations that were found at the nodes.
    violations: list[str]
