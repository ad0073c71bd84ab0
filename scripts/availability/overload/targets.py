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

_BYSTANDERS = ("resource", "lane")
_SUCCESS_MIN = 0.95
# A later grant does not count as a success. Otherwise a call that waits could hide any backlog.
_PROMPT_S = 5.0
_GOODPUT_MIN = 0.5
_LATENCY_RATIO_MAX = 5
# A retry loop tests nothing unless a node works this many times as long as in the oracle.
_LOOP_WORK_MIN = 1.5
# Up to this multiple of the capacity, the bystanders must keep what they have.
_MILD_FACTOR = 2
# Up to this multiple, their calls must succeed, and no held lease may be lost.
_MODERATE_FACTOR = 3
# This share of the acquires with a timeout must end within this time after it.
_PUNCTUAL_MIN = 0.99
_OVERRUN_S = 2.0
_GRANTED_LATER_MAX = 0.05
_LAG_MAX_S = 2.0
# The attempts that an outage has failed end within this time after it, so an outage mode can still open.
_OPENS_WITHIN_S = 2.0
# A client then skips the nodes for 5 s. The rest is for the delivery of its last degraded lease.
_SKIP_S = 5.0 + 0.5
# The time within which the tokens of fast grants have no order.
_FAST_DISORDER_S = 2.0
# No client retries an attempt that is quicker.
_RETRIED_S = 0.45


def judge(case: Case, run: Record, oracle: Record | None = None) -> Iterator[tuple[str, Figure]]:
    """Yields each target's name and figure. Without an oracle, it omits the two targets that need one."""
    is_surge = case.event == "surge"
    is_mild_surge = is_surge and case.factor <= _MILD_FACTOR
    if oracle:
        yield "oracle", _oracle(case, oracle)
    yield "recovery", recovery(case, run)
    yield "granted-later", _granted_later(run)
    if is_surge and case.call == "acquire":
        yield "timeouts", _timeouts(case, run)
    if is_mild_surge:
        yield "goodput", _goodput(case, run)
    if case.event == "retry_loop" and oracle:
        yield "latency", _latency(case, run, oracle)
    if is_mild_surge or case.event == "retry_loop":
        yield "kept", _kept(run)
    elif is_surge and case.factor <= _MODERATE_FACTOR:
        yield "kept", Figure(f"lost leases: {_lost_leases(run)}", not _lost_leases(run))
    if is_surge and case.factor <= _MODERATE_FACTOR:
        text, is_met = _successes(run, _BYSTANDERS, 0, case.event_s)
        yield "bystanders", Figure(f"bystanders during the surge: {text}", is_met)
    if shed := sum(probe.status == 429 for probe in run.probes):
        yield "health", Figure(f"{shed} health checks were shed", False)
    if run.metrics.get(shedding.OVERLOADED):
        yield "idle", Figure("an idle node still reports an overload", False)


def lag(*records: Record) -> Figure:
    """A worker that starts its calls late does not apply the load of the case."""
    delays = (call.sent - call.at for record in records for call in record.calls if call.stream != "loop")
    lag_s = max(delays, default=0)
    return Figure(f"the workers lagged by up to {lag_s:.1f} s", lag_s <= _LAG_MAX_S)


def violations(case: Case, record: Record) -> Iterator[str]:
    yield from record.violations
    yield from (f"{name}: {count} leases were leaked" for name, count in leaked(case, record).items())
    yield from _opened(record)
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
        if call.is_granted and call.is_certain
    ]
    yield from safety.violations(cast(lasting.Record, {"grants": grants, "counted": record.counted}))


def describe(case: Case, run: Record) -> Iterator[str]:
    """Yields the measurements that have no target."""
    yield f"capacity: {run.capacity:.0f} calls a second, busiest node during the event: {run.busy:.0%}"
    for stream in ("load", "loop", *_BYSTANDERS, "paused"):
        if calls := _started(run, stream, 0, case.event_s):
            outcomes = dict(Counter(call.error or call.outcome for call in calls).most_common())
            yield f"`{stream}` during the event: {outcomes}, median {_median_ms(calls):.0f} ms"
    if run.outages:
        periods = ", ".join(f"{since:.1f} to {until:.1f} s" for since, until in run.outages)
        yield f"outages: {periods}, degraded leases: {sum(call.outcome == 'degraded' for call in run.calls)}"
    if run.leaked:
        yield f"leases left at the end: {run.leaked}"
    if run.batched:
        yield f"batches of the retry loop: {run.batched}"
    passed, lost = sum(probe.status == 200 for probe in run.probes), _lost_leases(run)
    shed, delayed = (run.metrics.get(name, 0) for name in (shedding.SHED, shedding.DELAYED))
    yield f"shed {shed}, delayed {delayed}, health checks {passed} of {len(run.probes)}, lost leases {lost}"


def leaked(case: Case, record: Record) -> dict[str, int]:
    """The retry of a fast grant can get a second lease, as the guarantees state. Its client learns of only one."""
    slow = (call for call in record.calls if case.resource == "fast" and call.received - call.sent >= _RETRIED_S)
    retried = Counter(call.resource for call in slow)
    return {name: count for name, count in record.leaked.items() if count > retried[name]}


def _opened(record: Record) -> Iterator[str]:
    """Only an outage permits a degraded lease, and nothing permits a node to grant to the paused tenant."""
    periods = []
    for since, until in record.outages:
        times = [call.received for call in record.calls if call.outcome == "degraded"]
        if openings := [at for at in times if since <= at <= until + _OPENS_WITHIN_S]:
            periods.append((since, max(openings) + _SKIP_S))

    def is_in_outage(call: Ended) -> bool:
        return any(since <= call.received <= until for since, until in periods)

    degraded = [call for call in record.calls if call.outcome == "degraded" and not is_in_outage(call)]
    if degraded:
        streams, times = dict(Counter(call.stream for call in degraded)), [call.received for call in degraded]
        yield f"{len(degraded)} degraded leases without an outage, {min(times):.1f} to {max(times):.1f} s: {streams}"
    granted = [call for call in record.calls if call.stream == "paused" and call.is_granted]
    if count := sum(call.is_certain or not is_in_outage(call) for call in granted):
        yield f"the paused tenant got {count} leases"


def _started(record: Record, stream: str, since: float, until: float) -> list[Ended]:
    return [call for call in record.calls if call.stream == stream and since <= call.at < until]


def _median_ms(calls: list[Ended]) -> float:
    return 1000 * statistics.median(call.received - call.sent for call in calls)


def _successes(record: Record, streams: tuple[str, ...], since: float, until: float) -> Figure:
    calls = [call for stream in streams for call in _started(record, stream, since, until)]
    if not calls:
        return Figure("no calls", False)
    count = sum(call.is_granted and call.received - call.at <= _PROMPT_S for call in calls)
    text = f"{count} of {len(calls)} calls succeeded, median {_median_ms(calls):.0f} ms"
    return Figure(text, count >= _SUCCESS_MIN * len(calls))


def _oracle(case: Case, oracle: Record) -> Figure:
    """If the run fails even without the event, it shows nothing about the event."""
    successes = _successes(oracle, ("load", *_BYSTANDERS), 0, case.end_s)
    kept, shed = _kept(oracle), oracle.metrics.get(shedding.SHED, 0)
    text = f"oracle: {successes.text}, {shed} shed{'' if kept.is_met else f', {kept.text}'}"
    return Figure(text, successes.is_met and kept.is_met and not shed)


def recovery(case: Case, run: Record) -> Figure:
    text, is_met = _successes(run, ("load", *_BYSTANDERS), case.recovered_s, case.end_s)
    return Figure(f"recovery: from {case.recovered_s - case.event_s:g} s after the event, {text}", is_met)


def _granted_later(run: Record) -> Figure:
    """The ample resources reject only the paused tenant, so their other calls without a lease went unserved."""
    calls = [call for call in run.calls if call.resource in run.counted and call.stream != "paused"]
    received = sum(call.is_granted for call in calls)
    unserved, surplus = len(calls) - received, run.granted - received
    later = max(0, min(surplus, unserved))
    text = f"granted later: {later} of {unserved} calls without a lease ({run.granted} grants, {received} received)"
    # Without a count from the nodes, the target would hold trivially.
    return Figure(text, later <= _GRANTED_LATER_MAX * unserved and run.granted >= _SUCCESS_MIN * received)


def _timeouts(case: Case, run: Record) -> Figure:
    overruns = [call.received - call.sent - call.wait_s for call in _started(run, "load", 0, case.event_s)]
    count = sum(overrun <= _OVERRUN_S for overrun in overruns)
    text = f"{count} of {len(overruns)} acquires ended within {_OVERRUN_S:g} s after their timeout"
    return Figure(f"{text}, the last at {max(overruns, default=0):+.1f} s", count >= _PUNCTUAL_MIN * len(overruns))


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


def _failed(record: Record, stream: str) -> int:
    return sum(call.stream == stream and call.outcome != "granted" for call in record.calls)


def _lost_leases(record: Record) -> int:
    return max(len(set(record.before.held) - set(record.after.held)), _failed(record, "holder"))


def _kept(record: Record) -> Figure:
    """A lease or a position is lost if either the nodes or its client say so."""
    before, after, leases = record.before, record.after, _lost_leases(record)
    positions = max(
        len(set(before.waiting) - set(after.waiting)), _failed(record, "waiter"), int(before.waiting != after.waiting)
    )
    elections = sum(term - before.terms[group] for group, term in after.terms.items())
    text = f"lost leases: {leases}, lost queue positions: {positions}, elections: {elections}"
    return Figure(text, not (leases or positions or elections))
