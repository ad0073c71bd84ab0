"""A waiter keeps its position behind a load balancer that cuts its long polls."""

import time

import pytest
from driver.client import Client
from driver.crowd import outcome_of, timed_outcome
from driver.worker import CLIENTS, PACKAGES
from virtual_clock import IS_VIRTUAL, bound
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.clients(*CLIENTS)]

CUTS = ["reset", "cut", "504 html"]


def start_balancer(scripted, node, cut, after_s):
    def forward(request):
        try:
            return request.forward(node.url, timeout=after_s)
        except TimeoutError:
            return cut

    return scripted.node(forward)


def count_cuts(scripted):
    return sum(request.reply in CUTS for request in scripted.requests)


@pytest.mark.clients(*PACKAGES)
@pytest.mark.parametrize("cut", CUTS)
@pytest.mark.parametrize("settings", [{"retry_timeout_ms": 1000}, {"on_unavailable": "allow"}], ids=["deny", "allow"])
def test_a_long_poll_that_is_cut_does_not_count_toward_an_outage(worker, client, node, scripted, cut, settings):
    # With `allow`, a long poll lasts only one second.
    name, behind = node.create(), Client(worker, start_balancer(scripted, node, cut, after_s=0.9), **settings)
    with client.acquire(name):
        began, waiter = time.monotonic(), behind.start_acquire(name, timeout_ms=6000)
        time.sleep(4)
        assert not waiter.is_done()
    assert outcome_of(waiter) == "held"
    assert time.monotonic() - began < bound(6)
    assert count_cuts(scripted) >= 1
    # Each second has at most one long poll and one short poll.
    assert len(scripted.requests) <= 14


@pytest.mark.parametrize("cut", CUTS)
def test_long_polls_become_shorter_after_a_cut(worker, client, node, scripted, cut):
    name, behind = node.create(), Client(worker, start_balancer(scripted, node, cut, after_s=2), retry_timeout_ms=1000)
    with client.acquire(name):
        waiter = behind.start_acquire(name, timeout_ms=60_000)
        time.sleep(7)
        assert node.stats(name)["queue_depth"] == 1
    with waiter.result() as lease:
        assert lease["waited_ms"] >= 6500, "it has kept its position"
    # On the real clock, a response may be half a second late.
    assert count_cuts(scripted) in ((1,) if IS_VIRTUAL else (1, 2))


def test_a_wait_ends_in_time_although_its_polls_are_cut(worker, client, node, scripted):
    name, behind = node.create(), Client(worker, start_balancer(scripted, node, "reset", after_s=1))
    with client.acquire(name):
        outcome, seconds = timed_outcome(behind, name, timeout_ms=3000)
        assert (outcome, node.stats(name)["queue_depth"]) == ("WaitTimeout", 0)
        assert seconds < bound(4.5)


@pytest.mark.parametrize("cut", CUTS)
def test_a_waiter_that_is_cancelled_between_cuts_leaves_the_queue(worker, client, node, scripted, cut):
    name, behind = node.create(), Client(worker, start_balancer(scripted, node, cut, after_s=1), retry_timeout_ms=1000)
    with client.acquire(name):
        staying = behind.start_acquire(name, timeout_ms=60_000)
        leaving = behind.start_acquire(name, timeout_ms=60_000, cancellable=True)
        eventually("each has been cut twice", lambda: count_cuts(scripted) >= 4)
        assert node.stats(name)["queue_depth"] == 2
        leaving.cancel()
        node.await_stats(name, bound(1), queue_depth=1)
        assert outcome_of(leaving) == "Cancelled"
        time.sleep(1)
    assert outcome_of(staying) == "held"
