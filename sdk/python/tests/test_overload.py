"""The outage rule and overloads in the flows of an acquire, with the clock and the nodes played by the test."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from test_flows import HELD, NO_QUORUM, VIEW, WAITING, Played, answer, throttle

import ratequeue
from ratequeue._core import wire
from ratequeue._core.effects import Send
from ratequeue._core.flows import acquiring
from ratequeue._core.flows.grants import Attempt
from ratequeue._core.retry import FirstAttempt
from ratequeue._core.wire import NoResponse


def timed_out(send: Send) -> NoResponse:
    return NoResponse(send.url, "timed out", unsent=False, timed_out=True)


def test_a_grant_just_before_a_hang_does_not_delay_the_outage_mode() -> None:
    played = Played(lambda send: answer(send, HELD), "allow")
    core, request, sent = played.core, wire.acquire_request("r", 1, None, 5, None, None, None), played.now
    first = acquiring.first_send(core, request, None, sent)
    assert not played.open().degraded

    played.play, played.now = timed_out, sent + first.timeout
    attempt = Attempt(first=FirstAttempt(first, sent, timed_out(first), None))
    assert played.run(acquiring.acquire(core, request, attempt, None)).degraded
    assert 2.9 < played.now - sent < 3.1


def test_responses_to_others_do_not_hide_a_resource_without_a_quorum() -> None:
    def play(send: Send) -> Any:
        played.core.nodes.responded(send.url, played.now, played.now + send.timeout)
        return timed_out(send) if len(played.sent) == 1 else answer(send, NO_QUORUM)

    played = Played(play, "allow")
    assert played.open().degraded
    assert 4.4 < played.now - 1000 < 4.6


def test_a_long_suspension_is_not_an_outage() -> None:
    def play(send: Send) -> Any:
        if len(played.sent) > 1:
            return answer(send, HELD)
        played.now += 120
        return timed_out(send)

    played = Played(play, "allow")
    assert not played.open().degraded


def test_the_end_of_the_grace_period_does_not_shorten_the_window() -> None:
    def play(send: Send) -> Any:
        return answer(send, WAITING) if played.now < 1004.5 else timed_out(send)

    played = Played(play, "allow")
    played.takes = 0.5
    with pytest.raises(ratequeue.WaitTimeout):
        played.open(timeout=1)


@pytest.mark.parametrize(("known", "seconds"), [(False, 600), (True, 30)])
def test_an_acquire_without_a_timeout_is_shed_for_as_long_as_it_would_wait(known: bool, seconds: int) -> None:
    played = Played(lambda send: throttle(send, 1000), "allow")
    if known:
        played.know(VIEW)
    with pytest.raises(ratequeue.WaitTimeout):
        played.open()
    assert seconds - 1.1 < played.now - 1000 <= seconds
    assert played.background == []


def test_a_shed_extend_of_a_new_grant_does_not_open_the_outage_mode() -> None:
    def play(send: Send) -> Any:
        played.takes = 2.0 if len(played.sent) == 1 else 0.001
        is_extend = send.request.path.endswith("extend")
        return throttle(send, 1000) if is_extend else answer(send, {**HELD, "expires_in_ms": 1000})

    played = Played(play, "allow")
    assert not played.open().degraded
    assert [path.rpartition("/")[2] for _, path in played.sent] == ["acquire", "extend", "acquire"]


@pytest.mark.parametrize(("timeout", "error", "keys"), [(9, "WaitTimeout", 5), (0, "Rejected", 1)])
def test_a_lapsed_grant_is_acquired_again_until_the_timeout(timeout: int, error: str, keys: int) -> None:
    seen = set()

    def lapse(send: Send) -> Any:
        seen.add(send.request.headers["idempotency-key"])
        return replace(answer(send, {"code": "lease-ended", "state": "lapsed"}), status=410)

    played = Played(lapse)
    played.takes = 2.0
    with pytest.raises(getattr(ratequeue, error), match="lapsed"):
        played.open(timeout=timeout)
    assert len(seen) == keys
