"""Compares the record of a run with the targets of its row."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from .cases import GRACE_S, Case
from .record import Record

_WORK_MIN = 0.9
_CHANGES_MAX = 2
_ELECTION_GAP_S = 10.0
_BACKLOG_GAP_S = 2.0


class Figure(NamedTuple):
    text: str
    is_met: bool


def judge(case: Case, run: Record, reference: Record | None) -> Iterator[Figure]:
    """The reference is the oracle in the row `sick`, and the baseline's run, if any, in the row `healthy`."""
    yield Figure(f"shed acquires: {run['shed']}", not run["shed"])
    match case.row:
        case "sick":
            assert reference is not None
            yield _work(case, run, reference)
            # A restart is a second fault, which may take the new leader away.
            for since, until in itertools.pairwise(sorted({0, case.stop_at_s, case.end_s})):
                changes = _changes(run, since, until)
                text = f"changes of leader from {since:g} s: {dict(changes) or 0}"
                yield Figure(text, all(count <= _CHANGES_MAX for count in changes.values()))
        case "election":
            yield _gap(run, run["streams"], case.stop_at_s, case.end_s, _ELECTION_GAP_S)
        case "backlog":
            # The only healthy follower of the region may be the leader of the global group.
            streams = ["home/home"] if run["stopped_led"] else run["streams"]
            yield _gap(run, streams, 0, case.end_s, _BACKLOG_GAP_S)
        case "copies":
            failed = sorted(name for name, has_passed in run["probes"] if not has_passed)
            text = f"copies: {len(failed)} of {len(run['probes'])} probes failed {' '.join(failed)}"
            yield Figure(text.strip(), bool(run["probes"]) and not failed)
        case "healthy":
            count = _changes(run, 0, case.end_s).total()
            allowed = _changes(reference, 0, case.end_s).total() if reference else 0
            yield Figure(f"changes of leader: {count}, baseline: {allowed if reference else 'none'}", count <= allowed)


def _times(record: Record, stream: str, since: float, until: float) -> list[float]:
    times = (grant["received"] for grant in record["grants"] if grant["stream"] == stream)
    return sorted(at for at in times if since <= at < until)


def _changes(record: Record, since: float, until: float) -> Counter[str]:
    """Counts the elections of each group. A leader that is elected again has also interrupted its group."""
    return Counter(group for at, group, _ in record["elections"] if since <= at < until)


def _work(case: Case, run: Record, oracle: Record) -> Figure:
    """Judges the worst stream, because the total would hide one region's outage."""
    done, expected = (
        Counter({stream: len(_times(record, stream, GRACE_S, case.end_s)) for stream in run["streams"]})
        for record in (run, oracle)
    )
    if not all(expected.values()):
        return Figure(f"work: a stream of the oracle did nothing: {dict(expected)}", False)
    worst = min(done, key=lambda stream: done[stream] / expected[stream])
    share = done[worst] / expected[worst]
    text = f"work: {share:.0%} in {worst} ({done[worst]} of {expected[worst]})"
    return Figure(f"{text}, {done.total() / expected.total():.0%} in total", share >= _WORK_MIN)


def _gap(run: Record, streams: list[str], since: float, until: float, allowed_s: float) -> Figure:
    gap_s, start, stream = max(
        (end - start, start, stream)
        for stream in streams
        for start, end in itertools.pairwise([since, *_times(run, stream, since, until), until])
    )
    return Figure(f"longest gap: {gap_s:.1f} s in {stream}, from {start:.1f} s", gap_s <= allowed_s)
