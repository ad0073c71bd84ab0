"""Finds the periods in which a client may use its outage mode: the group cannot commit, or no node responds.

The evidence is the suspension that the sweep itself causes, and the changes of leader in the nodes' logs. Requests are
no evidence, because an overload delays them too, and it would then excuse its own degraded leases.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import NamedTuple

from .record import Period

_LINE = re.compile(r'^(\S+) .* leader group="([\w-]+)"(?: leader=(\d+))? leading=', re.MULTILINE)


class Report(NamedTuple):
    """The leader that a node has logged, or None if the node has lost its leader."""

    at: float
    leader: int | None


def reports(log: str, group: str, zero_unix_s: float) -> Iterator[Report]:
    for time, name, leader in _LINE.findall(log):
        if name == group:
            yield Report(datetime.fromisoformat(time).timestamp() - zero_unix_s, int(leader) if leader else None)


def find(logged: Iterable[Report], home: list[int], suspended: dict[int, Period]) -> list[Period]:
    """`logged` has the reports of all nodes about one group. The clients know only the nodes of `home`."""
    elections = list(_elections(logged))
    found = [period for period, _ in elections[1:]]
    for node, period in suspended.items():
        earlier = [leader for election, leader in elections if election.until <= period.since]
        later = [election.until for election, _ in elections if election.until > period.since]
        if home == [node]:
            found.append(period)
        elif earlier[-1] == node:
            found.append(Period(period.since, min([period.until, *later])))
    return sorted(found)


def _elections(logged: Iterable[Report]) -> Iterator[tuple[Period, int]]:
    """Yields each new leader, with the time since the first node lost the previous leader."""
    current: int | None = None
    lost_at: list[float] = []
    for at, leader in sorted(logged, key=lambda report: report.at):
        if leader is None:
            lost_at.append(at)
            continue
        # A node that rejoins its leader shows no outage, unless the group has elected that leader again.
        if leader != current or len(lost_at) > 1:
            yield Period(min(lost_at, default=at), at), leader
        current, lost_at = leader, []
