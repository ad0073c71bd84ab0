"""Compares the record of a run with the targets of its case, and with the guarantees."""

from __future__ import annotations

import math
import statistics
from collections import Counter
from collections.abc import Iterator
from typing import cast

from .. import record as lasting
from .. import safety, shedding
from ..targets import Figure
from .cases import Case
from .record import Ended, Record

_SUCCESS_MIN = 0.95
# A later grant does not count as a success. Otherwise a call that waits could hide any backlog.
_PROMPT_S = 5.0
_GOODPUT_MIN = 0.5
_LATENCY_RATIO_MAX = 5
# A retry loop tests nothing unless a node works this many times as long as in the oracle.
_LOOP_WORK_MIN = 1.5
# Up to this multiple of the capacity, the bystanders must keep what they have.
_MILD_FACTOR = 2
# The time within which the tokens of fast grants have no order.
_FAST_DISORDER_S = 2.0
# No client retries an attempt that is quicker.
_RETRIED_S = 0.45


def judge(case: Case, run: Record, oracle: Record) -> Iterator[Figure]:
    is_mild_surge = case.event == "surge" and case.factor <= _MILD_FACTOR
    yield _oracle(case, oracle)
    yield recovery(case, run)
    if is_mild_surge:
        yield _goodput(case, run)
    if case.event == "retry_loop":
        yield _latency(case, run, oracle)
    if is_mild_surge or case.event == "retry_loop":
        yield _kept(run)
    if shed := sum(probe.status == 429 for probe in run.probes):
        yield Figure(f"{shed} health checks were shed", False)
    if run.metrics.get(shedding.OVERLOADED):
        yield Figure("an idle node still reports an overload", False)


def violations(case: Case, record: Record) -> Iterator[str]:
    yield from record.violations
    yield from (f"{name}: {count} leases were leaked" for name, count in _leaked(case, record).items())
    disorder_s = _FAST_DISORDER_S if case.resource == "fast" else 0
    grants = [
        lasting.Grant(
            stream=call.stream,
            resource=call.resource,
            tenant=None,
            token=call.token,
            sent=call.sent - disorder_s * (call.resource in record.counted),
            received=call.received,
            ended=call.ended,
        )
        for call in record.calls
        if call.is_granted
    ]
    yield from safety.violations(cast(lasting.Record, {"grants": grants, "counted": record.counted}))


def describe(case: Case, run: Record) -> Iterator[str]:
    """Yields the measurements that have no target."""
    yield f"capacity: {run.capacity:.0f} calls a second, busiest node during the event: {run.busy:.0%}"
    for stream in ("load", "loop", "resource", "lane"):
        if calls := _started(run, stream, 0, case.event_s):
            outcomes = dict(Counter(call.error or call.outcome for call in calls).most_common())
            yield f"`{stream}` during the event: {outcomes}, median {_median_ms(calls):.0f} ms"
    if run.leaked:
        yield f"leases left at the end: {run.leaked}"
    if run.batched:
        yield f"batches of the retry loop: {run.batched}"
    lag_s = max((call.sent - call.at for call in run.calls if call.stream != "loop"), default=0)
    passed = sum(probe.status == 200 for probe in run.probes)
    shed, delayed = (run.metrics.get(name, 0) for name in (shedding.SHED, shedding.DELAYED))
    yield f"shed {shed}, delayed {delayed}, health checks {passed} of {len(run.probes)}, worker lag {lag_s:.1f} s"


def _leaked(case: Case, record: Record) -> dict[str, int]:
    """The retry of a fast grant can get a second lease, as the guarantees state. Its client learns of only one."""
    slow = (call for call in record.calls if case.resource == "fast" and call.received - call.sent >= _RETRIED_S)
    retried = Counter(call.resource for call in slow)
    return {name: count for name, count in record.leaked.items() if count > retried[name]}


def _started(record: Record, stream: str, since: float, until: float) -> list[Ended]:
    return [call for call in record.calls if call.stream == stream and since <= call.at < until]


def _median_ms(calls: list[Ended]) -> float:
    return 1000 * statistics.median(call.received - call.sent for call in calls)


def _successes(case: Case, record: Record, since: float) -> Figure:
    calls = [call for stream in ("load", "resource", "lane") for call in _started(record, stream, since, case.end_s)]
    if not calls:
        return Figure("no calls", False)
    count = sum(call.is_granted and call.received - call.at <= _PROMPT_S for call in calls)
    text = f"{count} of {len(calls)} calls succeeded, median {_median_ms(calls):.0f} ms"
    return Figure(text, count >= _SUCCESS_MIN * len(calls))


def _oracle(case: Case, oracle: Record) -> Figure:
    """If the run fails even without the event, it shows nothing about the event."""
    successes, kept, shed = _successes(case, oracle, 0), _kept(oracle), oracle.metrics.get(shedding.SHED, 0)
    text = f"oracle: {successes.text}, {shed} shed{'' if kept.is_met else f', {kept.text}'}"
    return Figure(text, successes.is_met and kept.is_met and not shed)


def recovery(case: Case, run: Record) -> Figure:
    text, is_met = _successes(case, run, case.recovered_s)
    return Figure(f"recovery: from {case.recovered_s - case.event_s:g} s after the event, {text}", is_met)


def _goodput(case: Case, run: Record) -> Figure:
    count = sum(
        call.is_granted and call.resource in run.counted and 0 <= call.received < case.event_s for call in run.calls
    )
    share = count / (run.capacity * case.event_s)
    return Figure(f"granted during the surge: {share:.0%} of the capacity", share >= _GOODPUT_MIN)


def _latency(case: Case, run: Record, oracle: Record) -> Figure:
    """A call that is not granted counts as infinitely slow."""
    is_rejected = any(call.outcome == "rejected" for call in _started(run, "loop", 0, case.event_s))
    if not (is_rejected or run.batched.get("rejected")):
        return Figure("latency: the retry loop got no rejection", False)
    beside, alone = (
        1000 * statistics.median(call.received - call.sent if call.is_granted else math.inf for call in calls)
        for calls in (_started(record, "resource", 0, case.event_s) for record in (run, oracle))
    )
    text = f"median of the other resource: {beside:.1f} ms, alone {alone:.1f} ms"
    if run.busy < _LOOP_WORK_MIN * oracle.busy:
        return Figure(f"{text}, but the retry loop kept no node busy", False)
    return Figure(text, beside <= _LATENCY_RATIO_MAX * alone < math.inf)


def _kept(record: Record) -> Figure:
    """A lease or a position is lost if either the nodes or its client say so."""
    before, after = record.before, record.after
    failed = Counter(call.stream for call in record.calls if call.outcome != "granted")
    leases = max(len(set(before.held) - set(after.held)), failed["holder"])
    positions = max(
        len(set(before.waiting) - set(after.waiting)), failed["waiter"], int(before.waiting != after.waiting)
    )
    elections = sum(term - before.terms[group] for group, term in after.terms.items())
    text = f"lost leases: {leases}, lost queue positions: {positions}, elections: {elections}"
    return Figure(text, not (leases or positions or elections))
