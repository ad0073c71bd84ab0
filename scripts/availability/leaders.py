"""Reads the elections from the nodes' logs. Polling would miss short terms, and nodes that clients cannot reach."""

from __future__ import annotations

import re
from datetime import datetime
from typing import NamedTuple

from stage import Stage

_LINE = re.compile(r'^(?P<time>\S+) .* leader group="?(?P<group>[\w-]+)"? leader=(?P<leader>\d+)', re.MULTILINE)


class Election(NamedTuple):
    unix_s: float
    group: str
    node: int


def elections(stage: Stage) -> list[Election]:
    """Returns each time that a node became a leader, in order."""
    found = (
        Election(datetime.fromisoformat(match["time"]).timestamp(), match["group"], node)
        for node in stage.ids
        for match in _LINE.finditer(stage.said(node))
        if int(match["leader"]) == node
    )
    return sorted(found)


def latest(stage: Stage) -> dict[str, int]:
    """Returns the latest leader of each group."""
    leaders = {election.group: election.node for election in elections(stage)}
    stage.confirm(set(leaders) == {*stage.regions, "global"}, f"the logs name a leader of each group: {leaders}")
    return leaders
