"""Pools with several placements: the choices and moves of ``sdk/conformance/pools.json``, and the bounds of the rule."""

import json
from pathlib import Path

import pytest
from test_flows import NO_QUORUM, Played, answer, throttle

import ratequeue
import ratequeue.aio
from ratequeue._core import placements, wire
from ratequeue._core.flows import acquiring
from ratequeue._core.flows.grants import Attempt

CASES = json.loads((Path(__file__).parents[2] / "conformance/pools.json").read_text())


def cases(section):
    return pytest.mark.parametrize("case", CASES[section], ids=lambda case: case["name"])


def queue_of(fields):
    queue = placements.Queue()
    queue.waiters = set(range(fields.get("waiters", 0)))
    queue.record_rejection(fields.get("code"), fields["wait_ms"] / 1000, 0)
    return queue


@cases("choices")
def test_the_choice_of_a_queue(case):
    queues = list(map(queue_of, case["queues"]))
    assert {placements.choose(queues, 0) for _ in range(200)} == set(case["chosen"])


@cases("moves")
def test_the_move_of_a_waiter(case):
    own, other = queue_of(case["own"]), queue_of(case["other"])
    assert placements.is_better(other, own, case["position"], case["own"]["wait_ms"] / 1000, 0) == case["moves"]


def test_an_interrupted_wait_leaves_no_waiter(client, make):
    pool = [make(), make(placement="global")]

    def interrupt(position, retry_after):
        raise KeyboardInterrupt

    with client.acquire(pool) as near, client.acquire(pool) as far:
        assert [near.resource, far.resource] == pool
        with pytest.raises(KeyboardInterrupt):
            client.acquire(pool, on_wait=interrupt).open()
    with client.acquire(pool, timeout=0) as near, client.acquire(pool, timeout=0) as far:
        assert [near.resource, far.resource] == pool


@pytest.mark.simulated
def test_try_acquire_and_the_decorator_overflow(client, make):
    pool = [make(), make(placement="global")]

    @client.limited(pool)
    def work():
        with client.try_acquire(pool) as far, client.try_acquire(pool) as third:
            return far.resource, third

    assert work() == (pool[1], None)


def split_core(play, **options):
    played = Played(play, **options)
    for name in ("eu", "us", "ap"):
        played.core.placements.record([name], name)
    return played


def open_pool(played, timeout=None):
    request = wire.acquire_request(["eu", "us", "ap"], 1, timeout, 5, None, None, None)
    return played.run(acquiring.acquire(played.core, request, Attempt(), None))


@pytest.mark.parametrize("timeout", [0, 4])
def test_a_node_that_sheds_takes_no_placement_down_and_the_timeout_holds(timeout):
    played = split_core(lambda send: throttle(send, 1000), on_unavailable="allow")
    with pytest.raises(ratequeue.WaitTimeout if timeout else ratequeue.Rejected):
        open_pool(played, timeout)
    assert timeout - 0.25 <= played.now - 1000 <= timeout + 1
    assert all(map(played.core.placements.is_up, ("eu", "us", "ap")))


def test_a_call_that_does_not_wait_fails_open_once_all_placements_are_down():
    played = split_core(lambda send: answer(send, NO_QUORUM), on_unavailable="allow")
    assert open_pool(played, timeout=0).degraded
    assert 5 < played.now - 1000 < 7


@pytest.mark.parametrize("outage", [2, 10, 17])
def test_a_call_outlasts_an_outage_of_all_placements_within_its_retry_timeout(outage):
    def play(send):
        name = send.request.path.split("/")[3]
        held = {"id": f"{name}.1", "resource": name, "state": "held", "expires_in_ms": 60_000}
        return answer(send, held if played.now > 1000 + outage else NO_QUORUM)

    played = split_core(play)
    assert not open_pool(played).degraded
    assert played.now < 1000 + outage + 2


def test_a_call_fails_after_its_retry_timeout_if_no_placement_works():
    played = split_core(lambda send: answer(send, NO_QUORUM))
    with pytest.raises(ratequeue.Unavailable) as raised:
        open_pool(played)
    assert raised.value.no_effect
    assert 19 < played.now - 1000 < 21


@pytest.mark.parametrize("timeout", [0, None])
def test_a_call_that_has_left_out_the_placements_that_work_times_out(timeout):
    played = split_core(lambda send: answer(send, NO_QUORUM))
    request = wire.acquire_request(wire.Members(["eu"], ["us"]), 1, timeout, 5, None, None, None)
    with pytest.raises(ratequeue.Rejected if timeout == 0 else ratequeue.WaitTimeout) as raised:
        played.run(acquiring.acquire(played.core, request, Attempt(), None))
    assert raised.value.code == "placement-down"


def test_the_memory_is_bounded():
    known = placements.Placements()
    known.record(["first"], "eu")
    known.record([f"r{n}" for n in range(placements.ENTRIES_MAX)], "us")
    assert known.split(["first", "r0"]) == [(placements.UNKNOWN, ("first",)), ("us", ("r0",))]
