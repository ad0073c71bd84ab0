"""Effects of the flows, with the clock and the nodes played by the test."""

from __future__ import annotations

import json
import re
import threading
from dataclasses import replace
from typing import Any, Callable, Optional

import pytest

import ratequeue
from ratequeue._core import settings, wire
from ratequeue._core.effects import Background, Flow, Reply, Send, Sleep
from ratequeue._core.feedback import Feedback
from ratequeue._core.flows import acquiring, grants, releasing, resources
from ratequeue._core.flows.grants import Attempt, Grant, margin
from ratequeue._core.responses import LeaseView
from ratequeue._core.settings import OnUnavailable
from ratequeue._core.state import Core
from ratequeue._core.wire import NoResponse, Response
from ratequeue._lease import LeaseRenewer, LeaseState
from ratequeue._runtime.runner import Runner

HELD = {"id": "g.1", "resource": "r", "state": "held", "fencing_token": 7, "expires_in_ms": 60_000}
WAITING = {"id": "g.1", "resource": "r", "state": "waiting", "position": 1}
NO_QUORUM = {"code": "no-quorum", "title": "t"}
UNKNOWN = {"code": "unknown-outcome", "title": "t"}
RPM: dict[str, ratequeue.LimitSettings] = {"rpm": {"kind": "rate", "quota": 1, "window_ms": 60_000}}
VIEW: dict[str, Any] = {
    "name": "r",
    "limits": RPM,
    "queue": {"max_wait_ms": 30_000},
}
LEASE = LeaseView("g.1", "r", "held", 7, {}, 60, 0, 0, 0)

Play = Callable[[Send], Reply]


class Played:
    """One node and one clock. Pauses pass at once; a call takes ``takes`` seconds, and one that is late all its time."""

    def __init__(self, play: Play, on_unavailable: OnUnavailable = "deny", retry_timeout: float = 20) -> None:
        self.now = 1000.0
        self.takes = 0.001
        self.play = play
        self.sent: list[tuple[float, str]] = []
        self.background: list[Any] = []
        checked = settings.settings("http://a", None, retry_timeout, on_unavailable, True, None)
        self.core = Core(checked, lambda: self.now)

    def run(self, flow: Flow[Any]) -> Any:
        reply: Reply = None
        while True:
            try:
                effect = flow.send(reply)
            except StopIteration as stop:
                return stop.value
            reply = None
            if isinstance(effect, Send):
                self.sent.append((self.now, effect.request.path))
                reply = self.play(effect)
                if isinstance(reply, Response):
                    reply = replace(reply, sent=self.now)
                self.now += effect.timeout if isinstance(reply, NoResponse) and reply.timed_out else self.takes
            elif isinstance(effect, Sleep):
                self.now += effect.seconds
            elif isinstance(effect, Background):
                self.background.append(effect.make())

    def open(self, resource: str = "r", timeout: Optional[float] = None, retry_timeout: Optional[float] = None) -> Any:
        request = wire.acquire_request(resource, 1, timeout, 5, None, None, None, retry_timeout)
        return self.run(acquiring.acquire(self.core, request, Attempt(), None))

    def know(self, view: dict[str, Any]) -> None:
        self.core.known.store(view)


def answer(send: Send, body: dict[str, Any]) -> Response:
    status = {"no-quorum": 503, "unknown-outcome": 503}.get(body.get("code", ""), 200)
    return Response(send.url, status, {}, json.dumps(body).encode(), 1000.0)


def test_a_resource_without_a_quorum_leaves_the_others_limited() -> None:
    held = {**HELD, "resource": "eu"}
    played = Played(lambda send: answer(send, NO_QUORUM if "/us/" in send.request.path else held), "allow")
    assert not played.open("eu").degraded
    assert played.open("us").degraded
    assert not played.open("eu").degraded
    count = len(played.sent)
    assert played.open("us").degraded
    assert len(played.sent) == count


def test_the_log_says_what_was_done(caplog: pytest.LogCaptureFixture) -> None:
    for choice, said in (("allow", "without a limit"), (ratequeue.local(1, RPM), "with a local limit")):
        played = Played(lambda send: answer(send, NO_QUORUM), choice)  # type: ignore[arg-type]
        caplog.clear()
        assert played.open().degraded
        assert [said in message for message in caplog.messages] == [True]
    played = Played(lambda send: answer(send, NO_QUORUM), ratequeue.local(1))
    caplog.clear()
    with pytest.raises(ratequeue.Unavailable):
        played.open()
    assert caplog.messages == []


def test_limits_that_were_given_count_until_others_are_known() -> None:
    given: dict[str, ratequeue.LimitSettings] = {"slots": {"kind": "concurrency", "quota": 2}}
    played = Played(lambda send: answer(send, NO_QUORUM), ratequeue.local(0.5, given))
    assert played.open(timeout=0).degraded
    with pytest.raises(ratequeue.Rejected):
        played.open(timeout=0)
    played.know({"name": "r", "limits": {"slots": {"kind": "concurrency", "quota": 4}}})
    assert played.open(timeout=0).degraded


def test_a_grant_does_not_wait_for_the_limits_to_be_learned() -> None:
    played = Played(lambda send: answer(send, HELD), ratequeue.local(1))
    assert not played.open().degraded
    assert [path.rpartition("/")[2] for _, path in played.sent] == ["acquire"]
    assert len(played.background) == 1


def test_what_a_node_said_outlives_the_silence_of_others() -> None:
    said = {"code": "no-quorum", "title": "t", "detail": "It is decided in us, which cannot be reached."}
    replies: list[Any] = [said]
    late = NoResponse("http://a", "timed out", unsent=False, timed_out=True)
    played = Played(lambda send: answer(send, replies.pop(0)) if replies else late, retry_timeout=5)
    began = played.now
    with pytest.raises(ratequeue.Unavailable, match="decided in us, which cannot be reached") as unavailable:
        played.open()
    took = re.search(r"Gave up after ([0-9.]+) s", str(unavailable.value))
    assert took
    assert float(took.group(1)) == pytest.approx(played.now - began, rel=0.1)
    assert unavailable.value.code is None


def test_a_last_try_without_time_for_an_answer_says_nothing() -> None:
    late = NoResponse("http://a", "timed out", unsent=False, timed_out=True)
    played = Played(lambda send: late if send.timeout <= 0.2 else answer(send, UNKNOWN))
    for _ in range(20):
        with pytest.raises(ratequeue.Unavailable) as unavailable:
            played.open()
        assert unavailable.value.code == "unknown-outcome"


def test_retry_timeout_of_one_call(caplog: pytest.LogCaptureFixture) -> None:
    played = Played(lambda send: NoResponse(send.url, "timed out", unsent=False, timed_out=True))
    for retry_timeout in (0.5, 1.0, 4.0):
        began = played.now
        with pytest.raises(ratequeue.Unavailable):
            played.open(retry_timeout=retry_timeout)
        assert played.now - began <= retry_timeout


def test_waiting_here_ends_when_the_nodes_decide_again() -> None:
    played = Played(lambda send: answer(send, NO_QUORUM), ratequeue.local(1))
    played.know(VIEW)
    assert played.open().degraded
    back = played.now + 10

    def play(send: Send) -> Reply:
        return answer(send, NO_QUORUM if played.now < back else {**HELD, "expires_in_ms": 1_000_000})

    played.play = play
    assert not played.open().degraded
    assert played.now < back + 6


def test_waiting_here_ends_with_the_wait_of_the_resource() -> None:
    played = Played(lambda send: answer(send, NO_QUORUM), ratequeue.local(1))
    played.know(VIEW)
    assert played.open().degraded
    began = played.now
    with pytest.raises(ratequeue.WaitTimeout, match="local limit"):
        played.open()
    assert 29 < played.now - began < 36


@pytest.mark.parametrize(("uncapped", "timeout", "waited"), [(True, 45, 45), (True, None, 30), (False, 45, 30)])
def test_an_unset_max_wait_does_not_shorten_a_local_wait(uncapped: bool, timeout: Optional[int], waited: int) -> None:
    played = Played(lambda send: answer(send, NO_QUORUM), ratequeue.local(1))
    played.know({**VIEW, "uncapped_waits": uncapped})
    assert played.open().degraded
    began = played.now
    with pytest.raises(ratequeue.WaitTimeout, match="local limit"):
        played.open(timeout=timeout)
    assert waited - 1 < played.now - began < waited + 6


def test_what_may_have_been_granted_is_given_up_by_who_goes_on_without() -> None:
    for first, calls in ((UNKNOWN, ["acquire", "release"]), (WAITING, ["release"]), (NO_QUORUM, [])):
        answers = [first]
        played = Played(lambda send, answers=answers: answer(send, answers.pop(0) if answers else NO_QUORUM), "allow")  # type: ignore
        assert played.open().degraded
        played.play = lambda send: answer(send, {**HELD, "state": "held"})
        played.sent.clear()
        for flow in played.background:
            played.run(flow)
        assert [path.rpartition("/")[2] for _, path in played.sent] == calls


def test_a_place_in_the_queue_is_given_up_when_no_node_decides_any_more() -> None:
    answers = [WAITING]
    played = Played(lambda send: answer(send, answers.pop(0) if answers else NO_QUORUM))
    with pytest.raises(ratequeue.Unavailable):
        played.open()
    assert len(played.background) == 1


def test_a_first_call_without_an_answer_is_given_up_by_its_key() -> None:
    for choice, retry_timeout, timeout in (
        ("deny", 20.0, None),
        ("deny", 20.0, 0),
        ("deny", 1.0, 5),
        (ratequeue.local(1), 20.0, None),
        (ratequeue.local(1), 20.0, 0),
    ):
        played = Played(
            lambda send: NoResponse(send.url, "timeout", unsent=False, timed_out=True), choice, retry_timeout
        )  # type: ignore[arg-type]
        with pytest.raises(ratequeue.Unavailable):
            played.open(timeout=timeout)
        played.play = lambda send: answer(send, HELD)
        played.sent.clear()
        for flow in played.background:
            played.run(flow)
        assert [path.rpartition("/")[2] for _, path in played.sent] == ["acquire", "release"]


def test_what_certainly_did_not_happen_is_not_given_up() -> None:
    played = Played(lambda send: NoResponse(send.url, "refused", unsent=True))
    with pytest.raises(ratequeue.Unavailable):
        played.open()
    assert played.background == []


def test_a_call_without_an_answer_is_given_up_also_by_who_was_limited_here() -> None:
    played = Played(lambda send: answer(send, NO_QUORUM), ratequeue.local(1))
    played.know(VIEW)
    assert played.open().degraded
    played.now += 10
    played.play = lambda send: answer(send, UNKNOWN)
    with pytest.raises(ratequeue.Rejected):
        played.open(timeout=0)
    assert len(played.background) == 1


def test_it_is_tried_until_the_promised_time() -> None:
    for retry_timeout in (0.5, 3.0, 20.0):
        played = Played(lambda send: answer(send, NO_QUORUM), retry_timeout=retry_timeout)
        began = played.now
        with pytest.raises(ratequeue.Unavailable):
            played.open()
        assert retry_timeout - 0.1 < played.now - began <= retry_timeout


def test_a_place_outlasts_two_nodes_that_hang() -> None:
    played = Played(lambda send: answer(send, WAITING))
    request = wire.acquire_request("r", 1, None, 5, None, None, None)
    call = request.http(wire.HOLD_MS_MAX)
    replies: list[bool] = [False, False, True]

    def play(send: Send) -> Reply:
        return answer(send, HELD) if replies.pop(0) else NoResponse(send.url, "timeout", unsent=False, timed_out=True)

    played.play = play
    began = played.now
    played.run(played.core.send(call))
    assert played.now - began < 14


def test_trust_counts_from_the_sending_of_the_try_that_was_answered() -> None:
    lost = NoResponse("http://a", "timeout", unsent=False, timed_out=True)
    trusted = 60 - margin(60)
    # The first answer is lost, then it waits through two polls; each answer takes two seconds.
    replies: list[Any] = [lost, WAITING, WAITING, WAITING, HELD]
    played = Played(lambda send: reply if isinstance(reply := replies.pop(0), NoResponse) else answer(send, reply))
    played.takes = 2.0
    grant = played.open()
    assert grant.valid_until == pytest.approx(played.sent[-1][0] + trusted)
    replies = [lost, HELD]
    until = played.run(grants.extend(played.core, "g.1", None, grant.valid_until))
    assert until == pytest.approx(played.sent[-1][0] + trusted)
    assert until < played.now + trusted - 1


def test_calls_that_are_cut_at_once_do_not_come_all_the_time() -> None:
    def play(send: Send) -> Reply:
        if send.request.hold:
            return NoResponse(send.url, "reset", unsent=False)
        return answer(send, WAITING if played.now < back else HELD)

    for choice in ("deny", "allow"):
        played = Played(play, choice)
        back = played.now + 60
        assert not played.open().degraded
        assert played.now < back + 2
        assert len(played.sent) < 2 * 60 + 5


def test_a_release_tells_of_a_lease_that_had_ended() -> None:
    for state, kept in (("released", True), ("cancelled", True), ("lapsed", False), ("recalled", False)):
        played = Played(lambda send, state=state: answer(send, {"id": "g.1", "state": state}))  # type: ignore
        assert played.run(releasing.release(played.core, LEASE, Feedback(), played.now + 10)) is kept


@pytest.mark.parametrize("caller_first", [True, False])
def test_of_two_extensions_at_once_the_shorter_counts(caller_first: bool) -> None:
    played = Played(lambda send: answer(send, HELD))
    request = wire.acquire_request("r", 1, None, 5, None, None, None)
    view = LeaseView("g.1", "r", "held", 7, {}, 60, 0, 0, 0)
    state = LeaseState(Runner(played.core), request, Grant(view, played.now + 50), threading.Event())
    beat, own = state.extend(), state.extend()
    asked = {flow: next(flow) for flow in (beat, own)}
    for flow, ms in ((own, 2000), (beat, 60_000))[:: 1 if caller_first else -1]:
        sent = asked[flow]
        assert isinstance(sent, Send)
        with pytest.raises(StopIteration) as ended:
            flow.send(replace(answer(sent, {**HELD, "expires_in_ms": ms}), sent=played.now))
        assert ended.value.value is False
    assert state.valid_until < played.now + 2
    state.runner.disown()


def throttle(send: Send, retry_after_ms: int) -> Response:
    body = {"code": "too-many-requests", "title": "t", "retry_after_ms": retry_after_ms}
    return replace(answer(send, body), status=429)


def test_a_throttled_request_is_not_retried_before_the_delay() -> None:
    played = Played(lambda send: throttle(send, 2500) if len(played.sent) < 4 else answer(send, HELD))
    assert not played.open().degraded
    times = [at for at, _ in played.sent]
    assert len(times) == 4
    assert all(2.5 <= later - earlier < 3.01 for earlier, later in zip(times, times[1:]))


def test_a_delay_beyond_the_timeout_fails_at_once() -> None:
    for timeout, kind in ((20, ratequeue.WaitTimeout), (0, ratequeue.Rejected)):
        played = Played(lambda send: throttle(send, 30_000))
        with pytest.raises(kind) as raised:
            played.open(timeout=timeout)
        assert vars(raised.value)["retry_after"] == 30
        assert len(played.sent) == 1


def test_a_throttled_release_waits_for_the_delay_in_the_background() -> None:
    played = Played(lambda send: throttle(send, 5000) if len(played.sent) < 2 else answer(send, {"state": "released"}))
    assert played.run(releasing.release(played.core, LEASE, Feedback(), played.now + 60))
    played.run(*played.background)
    (first, _), (second, _) = played.sent
    assert second - first >= 5


def test_usage_of_an_expired_lease_is_retried_beyond_its_deadline() -> None:
    for feedback, retried in ((Feedback(), False), (Feedback(used=5), True)):
        played = Played(lambda send: answer(send, NO_QUORUM))
        assert not played.run(releasing.release(played.core, LEASE, feedback, played.now - 5, lost=True))
        assert bool(played.background) is retried


def test_a_refused_connection_is_named() -> None:
    played = Played(lambda send: NoResponse(send.url, "Connection refused", unsent=True))
    with pytest.raises(ratequeue.Unavailable, match=r"^Cannot connect to http://a: Connection refused\."):
        played.open()


def test_limits_are_read_once_a_minute() -> None:
    played = Played(lambda send: answer(send, VIEW))
    for _ in range(3):
        assert played.run(resources.limits(played.core, "r")) == RPM
    assert (len(played.sent), played.background) == (1, [])
    played.now += 61
    for _ in range(3):
        assert played.run(resources.limits(played.core, "r")) == RPM
    assert (len(played.sent), len(played.background)) == (1, 1)


def test_unknown_resources_are_read_at_once_and_only_once() -> None:
    played = Played(lambda send: answer(send, {**VIEW, "name": send.request.path.split("/")[3].partition("?")[0]}))
    first, second = (resources.read_unknown(played.core, ["a", "b", "c"]) for _ in range(2))
    others, own = [next(first), next(first)], next(first)
    assert [type(each) for each in (*others, own, next(second))] == [Background, Background, Send, Sleep]

    # The second request takes over the read of one that is cancelled.
    first.close()
    for each in others:
        played.run(each.make())
    played.run(second)
    played.run(resources.read_unknown(played.core, ["a", "b", "c"]))
    assert [path for _, path in played.sent] == [f"/v1/resources/{name}/definition" for name in "bca"]


@pytest.mark.parametrize(("status", "code", "pause"), [(404, "resource-not-found", 1), (400, "bad-request", 60)])
def test_a_failed_first_read_is_repeated_after_a_pause(status: int, code: str, pause: int) -> None:
    played = Played(lambda send: replace(answer(send, {"code": code}), status=status))
    for seconds, reads in [(0, 1), (pause - 0.1, 1), (0.2, 2)]:
        played.now += seconds
        played.run(resources.read_unknown(played.core, ["r"]))
        assert len(played.sent) == reads


def test_limits_that_the_key_may_not_read_are_not_requested_every_time(caplog: pytest.LogCaptureFixture) -> None:
    played = Played(lambda send: replace(answer(send, {"code": "forbidden"}), status=403))
    assert [played.run(resources.limits(played.core, "secret")) for _ in range(3)] == [None] * 3
    assert (len(played.sent), played.background) == (1, [])
    assert ["cannot read the limits of secret" in message for message in caplog.messages] == [True]


def test_an_expiry_timer_that_fires_early_is_scheduled_again() -> None:
    played = Played(lambda send: answer(send, NO_QUORUM))
    timers: list[tuple[float, Callable[[], object]]] = []

    class Early(Runner):
        def call_later(self, seconds: float, callback: Callable[[], object]) -> Any:
            timers.append((seconds, callback))
            return threading.Timer(seconds, callback)

    request = wire.acquire_request("r", 1, None, 5, None, None, None)
    state = LeaseState(Early(played.core), request, Grant(LEASE, played.now + 3), threading.Event())
    state.runner.disown()
    LeaseRenewer(state).start()
    seconds, on_expiry = timers[0]
    timers.clear()
    played.now += seconds - 0.0005
    on_expiry()
    assert not state.lost.is_set()
    ((seconds, on_expiry),) = timers
    played.now += seconds
    on_expiry()
    assert state.lost.is_set()


def test_a_deferred_grant_does_not_make_a_caller_wait_without_a_timeout() -> None:
    deferred = {**WAITING, "deferred": True, "retry_after_ms": 900}
    played = Played(lambda send: answer(send, deferred))
    with pytest.raises(ratequeue.Rejected) as rejected:
        played.open(timeout=0)
    assert rejected.value.retry_after == 0.9
    played.run(*played.background)
    assert [path.rpartition("/")[2] for _, path in played.sent] == ["acquire", "release"]

    played = Played(lambda send: answer(send, deferred if len(played.sent) < 3 else HELD))
    assert played.open(timeout=10).view.state == "held"
