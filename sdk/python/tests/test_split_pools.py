"""Pools with several placements: ``sdk/conformance/pools.json`` against a real node, and the bounds of the rule."""

import asyncio
import json
import time
import uuid
from pathlib import Path

import pytest
from gateway import gateway, problem
from test_flows import NO_QUORUM, Played, answer, throttle

import ratequeue
import ratequeue.aio
from ratequeue._core import placements, wire
from ratequeue._core.admin import stats as stats_request
from ratequeue._core.flows import acquiring
from ratequeue._core.flows.grants import Attempt

CASES = json.loads((Path(__file__).parents[2] / "conformance/pools.json").read_text())
MEMBERS = {"a1": "local", "a2": "local", "b1": "global", "b2": "global", "budget": "local", "billed": "local"}
SLOT = {"slots": {"kind": "concurrency", "quota": 1}}
DAILY = {"day": {"kind": "rate", "quota": 100, "period": "day"}}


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


async def until(what, condition):
    deadline = time.monotonic() + 30
    while not await asyncio.to_thread(condition):
        assert time.monotonic() < deadline, what
        await asyncio.sleep(0.01)


class Scenario:
    def __init__(self, admin, gate, client):
        self.admin, self.gate, self.client = admin, gate, client
        self.prefix = uuid.uuid4().hex[:8] + "-"
        self.placements, self.leases, self.waiters = {}, [], []
        for name, placement in MEMBERS.items():
            self.create(name, placement)

    def create(self, name, placement):
        budgets = {"budgets": [self.prefix + "budget"]} if name == "billed" else {}
        limits = DAILY if name == "budget" else SLOT
        self.admin.resources.put(self.prefix + name, {"placement": placement, "limits": limits, **budgets})
        self.placements[name] = placement

    def members(self, seen):
        names = seen.body.get("any_of") or [seen.path.split("/")[3]]
        return [name.removeprefix(self.prefix) for name in names]

    def sent(self):
        """Returns the acquires so far, without their retries, polls and cleanups."""
        acquires = {seen.key: seen for seen in list(self.gate.seen) if seen.action == "acquire"}
        return [
            " ".join(["wait" if each.body["wait_ms"] else "try", *self.members(each)]) for each in acquires.values()
        ]

    def is_cut(self, seen, cut):
        if seen.action == "acquire":
            found = {self.placements[name] for name in self.members(seen)}
            return len(found) == 1 and found <= cut
        return any(seen.path.startswith(f"/v1/leases/{placement}.") for placement in cut)

    def queue(self, name):
        stats = self.admin._read(stats_request(self.prefix + name))
        return [stats["held"], stats["queue_depth"]]

    async def acquire(self, step):
        try:
            lease = await self.client.acquire(
                [self.prefix + name for name in step.get("try", step.get("wait")).split()],
                timeout=0 if "try" in step else step.get("timeout_ms", 60_000) / 1000,
                idempotency_key=uuid.uuid4().hex if step.get("key") else None,
                on_unavailable="allow" if step.get("allow") else "deny",
                retry_timeout=1 if self.is_faulty else None,
                on_wait=lambda *_: step["queued"].set(),
            ).open()
        except ratequeue.RateQueueError as error:
            return error.code
        self.leases.append(lease)
        return "degraded" if lease.degraded else lease.resource.removeprefix(self.prefix)

    async def call(self, step):
        before = len(self.sent())
        for _ in range(step.get("times", 1)):
            if "result" not in step:
                queued = asyncio.Event()
                self.waiters.append(asyncio.create_task(self.acquire({**step, "queued": queued})))
                await asyncio.wait_for(queued.wait(), 30)
                continue
            deadline = time.monotonic() + 30 * step.get("repeat", 0)
            while (result := await self.acquire({**step, "queued": asyncio.Event()})) != step["result"]:
                assert time.monotonic() < deadline, (result, step)
                await asyncio.sleep(0.1)
        sent = self.sent()[before:]
        assert sent == step.get("sent", sent)
        assert len(sent) <= step.get("sent_max", len(sent))

    async def cancel(self):
        for waiter in self.waiters:
            waiter.cancel()
        await asyncio.gather(*self.waiters, return_exceptions=True)

    async def play(self, step):
        (action, value), *_ = step.items()
        if action in ("try", "wait"):
            await self.call(step)
        elif action == "queues":
            await until(step, lambda: {name: self.queue(name) for name in value} == value)
        elif action == "releases":
            await until(step, lambda: len(self.gate.bodies("release")) == value)
        elif action == "release":
            await next(lease for lease in self.leases if lease.resource == self.prefix + value).release()
            await until("a waiter is granted", lambda: any(waiter.done() for waiter in self.waiters))
        elif action == "cancel":
            await self.cancel()
        elif action == "cut":
            self.gate.loses = lambda seen: self.is_cut(seen, set(value.split()))
        elif action == "shed":
            self.gate.intercept = lambda seen: problem(429, "too-many-requests") if seen.action == "acquire" else None
        elif action == "create":
            self.create(value, step["placement"])
        else:
            getattr(self.admin.resources, action)(self.prefix + value)


@pytest.mark.simulated
@cases("scenarios")
def test_a_scenario(case, auth_node):
    key = auth_node.worker_key(uuid.uuid4().hex)["key"]

    async def run(admin, gate):
        async with ratequeue.aio.AsyncClient(gate.url, api_key=key) as client:
            scenario = Scenario(admin, gate, client)
            scenario.is_faulty = any(step.keys() & {"cut", "shed"} for step in case["steps"])
            try:
                for step in case["steps"]:
                    await scenario.play(step)
            finally:
                await scenario.cancel()
                for lease in scenario.leases:
                    await lease.release()

    with ratequeue.Client(auth_node.url, api_key=auth_node.admin_key) as admin, gateway(auth_node.url) as gate:
        asyncio.run(run(admin, gate))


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
