"""Pools of resources, in one placement and in several: the `scenarios` of pools.json."""

import time
import uuid

import pytest
from driver import table
from driver.client import Client
from driver.worker import CLIENTS, Callback, Failure, as_done
from waiting import eventually

pytestmark = pytest.mark.simulated

MEMBERS = {"a1": "local", "a2": "local", "b1": "global", "b2": "global", "budget": "local", "billed": "local"}
SLOT = {"slots": {"kind": "concurrency", "quota": 1}}
DAILY = {"day": {"kind": "rate", "quota": 100, "period": "day"}}
NO_TIMEOUT_MS = 2_678_400_000


def await_depth(node, pool, depth):
    for member in pool:
        node.await_stats(member, queue_depth=depth)


def test_the_first_free_member_grants(client, node):
    pool = [node.create(), node.create()]
    first, second = client.acquire(pool), client.acquire(pool)
    assert [first["resource"], second["resource"]] == pool
    assert client.try_acquire(pool) is None

    waiter = client.start_acquire(pool)
    await_depth(node, pool, 1)
    second.leave()
    with waiter.result() as third:
        assert (third["resource"], node.stats(pool[0])["queue_depth"]) == (pool[1], 0)
        third.call("extend")
        third.call("feedback", outcome="throttled", retry_after_ms=60_000)
    first.leave()
    assert client.acquire(pool[::-1])["resource"] == pool[0], "the feedback has not paused the member"


@pytest.mark.clients(*CLIENTS)
def test_a_request_keeps_its_pool_and_its_lane_in_a_batch_and_in_the_queue(worker, client, node):
    pool = [node.create(), node.create()]
    with worker.simultaneously():
        batch = [client.start_acquire(pool, lane="batch") for _ in pool]
    leases = {each.result()["resource"]: each.result() for each in batch}
    assert leases.keys() == set(pool)

    waiter = client.start_acquire(pool, lane="batch")
    await_depth(node, pool, 1)
    leases[pool[1]].leave()
    for lease, member in ((leases[pool[0]], pool[0]), (waiter.result(), pool[1])):
        stored = node.request("GET", f"/leases/{lease['id']}")
        assert (stored["resource"], stored["lane"]) == (member, "batch")


@pytest.mark.clients(*CLIENTS)
def test_a_cancelled_waiter_leaves_every_queue(client, node):
    pool = [node.create(), node.create()]
    with client.acquire(pool), client.acquire(pool):
        client.start_acquire(pool)
        cancelled = client.start_acquire(pool, cancellable=True)
        await_depth(node, pool, 2)
        cancelled.cancel()
        with pytest.raises(Failure, match="Cancelled"):
            cancelled.result()
        await_depth(node, pool, 1)


def test_a_missing_member_fails_the_call(client, node):
    with pytest.raises(Failure, match=r"NotFound: .*missing"):
        client.acquire([node.create(), "missing"])


def test_try_acquire_overflows_into_another_placement(client, node):
    pool = [node.create(), node.create(placement="global")]
    with client.acquire(pool) as near, client.try_acquire(pool) as far:
        assert [near["resource"], far["resource"], client.try_acquire(pool)] == [*pool, None]


@pytest.mark.parametrize("options", [{}, {"timeout_ms": 1_200_000}], ids=["no timeout", "timeout"])
def test_a_waiter_in_one_of_two_placements_sends_the_rest_of_its_timeout(
    worker, client, node, gateway, scripted, options
):
    pool = [node.create(placement="local"), node.create(placement="global")]
    on_wait = Callback()
    with client.acquire(pool[0]), client.acquire(pool[1]):
        gateway.intercept = lambda _: time.sleep(0.01)
        waiter = Client(worker, gateway.url).start_acquire(pool, on_wait=on_wait, **options)
        eventually("it waits", lambda: on_wait.calls)
    waiter.result().leave()
    wait_ms = scripted.bodies("acquire")[-1]["wait_ms"]
    assert 1_190_000 < wait_ms < 1_200_000 if options else wait_ms == NO_TIMEOUT_MS


class Scenario:
    """Plays the steps of a scenario. Names have a prefix at the node, because the scenarios share it."""

    def __init__(self, worker, scripted, admin, api_key, is_faulty):
        self.scripted, self.admin = scripted, admin
        self.prefix = uuid.uuid4().hex[:8] + "-"
        self.placements, self.leases, self.waiters = {}, [], []
        self.cut, self.sheds = set(), False
        for name, placement in MEMBERS.items():
            self.create(name, placement)
        url = scripted.node(self.respond)
        self.client = Client(worker, url, api_key=api_key, retry_timeout_ms=1000 if is_faulty else 20_000)

    def create(self, name, placement):
        budgets = {"budgets": [self.prefix + "budget"]} if name == "billed" else {}
        self.admin.put(self.prefix + name, placement=placement, limits=DAILY if name == "budget" else SLOT, **budgets)
        self.placements[name] = placement

    def members(self, acquire):
        return [name.removeprefix(self.prefix) for name in acquire.body.get("any_of") or [acquire.resource]]

    def respond(self, request):
        is_acquire = request.kind in ("acquire", "cleanup")
        if is_acquire and self.sheds:
            return "429 too-many-requests"
        response = request.forward(self.admin.url)
        if is_acquire:
            placements = {self.placements.get(name) for name in self.members(request)}
            is_cut = len(placements) == 1 and placements <= self.cut
        else:
            is_cut = any(request.path.startswith(f"/v1/leases/{placement}.") for placement in self.cut)
        return "503 unknown-outcome" if is_cut else response

    def sent(self):
        """Returns the acquires so far, without their retries and polls."""
        acquires = {request.key: request for request in self.scripted.received("acquire")}.values()
        return [" ".join(["wait" if each.body["wait_ms"] else "try", *self.members(each)]) for each in acquires]

    def start(self, step, **options):
        return self.client.start_acquire(
            [self.prefix + name for name in step.get("try", step.get("wait")).split()],
            timeout_ms=0 if "try" in step else step.get("timeout_ms", 60_000),
            on_unavailable="allow" if step.get("allow") else "deny",
            **{"idempotency_key": uuid.uuid4().hex} if step.get("key") else {},
            **options,
        )

    def result(self, step):
        try:
            lease = self.start(step).result()
        except Failure as failure:
            return failure["code"]
        self.leases.append(lease)
        return "degraded" if lease["degraded"] else lease["resource"].removeprefix(self.prefix)

    def enqueue(self, step):
        on_wait = Callback()
        self.waiters.append(self.start(step, on_wait=on_wait))
        eventually("the call is queued", lambda: on_wait.calls, 30)

    def call(self, step):
        before = len(self.sent())
        for _ in range(step.get("times", 1)):
            if "result" not in step:
                self.enqueue(step)
            elif step.get("repeat"):
                eventually(step, lambda: self.result(step) == step["result"], 30)
            else:
                assert self.result(step) == step["result"], step
        sent = self.sent()[before:]
        assert sent == step.get("sent", sent)
        assert len(sent) <= step.get("sent_max", len(sent))

    def release(self, member):
        next(lease for lease in self.leases if lease["resource"] == self.prefix + member).leave()
        eventually("a waiter is granted", lambda: any(waiter.is_done() for waiter in self.waiters), 30)
        granted = next(as_done(self.waiters))
        self.waiters.remove(granted)
        self.leases.append(granted.result())

    def cancel(self):
        while self.waiters:
            waiter = self.waiters.pop()
            waiter.cancel()
            with pytest.raises(Failure, match="Cancelled"):
                waiter.result()

    def play(self, step):
        (action, value), *_ = step.items()
        match action:
            case "try" | "wait":
                self.call(step)
            case "queues":
                for name, (held, waiting) in value.items():
                    self.admin.await_stats(self.prefix + name, 30, held=held, queue_depth=waiting)
            case "releases":
                eventually(step, lambda: len(self.scripted.received("release")) == value, 30)
            case "release":
                self.release(value)
            case "cancel":
                self.cancel()
            case "cut":
                self.cut = set(value.split())
            case "shed":
                self.sheds = True
            case "create":
                self.create(value, step["placement"])
            case "delete":
                self.admin.request("DELETE", f"/resources/{self.prefix}{value}")
            case _:
                self.admin.request("POST", f"/resources/{self.prefix}{value}/{action}", {})


@pytest.mark.clients("asyncio", "typescript")  # Ctrl-C cancels only one of the blocking client's waiters.
@pytest.mark.parametrize("row", table("pools")["scenarios"], ids=lambda row: row["name"])
def test_scenario(worker, scripted, auth_node, auth_admin, row):
    is_faulty = any(step.keys() & {"cut", "shed"} for step in row["steps"])
    scenario = Scenario(worker, scripted, auth_admin, auth_node.worker_key(uuid.uuid4().hex)["key"], is_faulty)
    for step in row["steps"]:
        scenario.play(step)
    scenario.cancel()
    for lease in scenario.leases:
        lease.leave()
