"""Lanes, and ids as lanes and as parts of resource names."""

import uuid

import pytest
from driver.worker import CLIENTS, Failure, as_done

pytestmark = pytest.mark.simulated

HOURLY = {"calls": {"kind": "rate", "quota": 100, "window_ms": 3_600_000, "cost": "one"}}


@pytest.mark.clients(*CLIENTS)
def test_a_new_lane_overtakes_a_backlog(client, node):
    name, waiters = node.create(), []
    with client.acquire(name):
        for lane in [*["busy"] * 8, "quiet"]:
            waiters.append(client.start_acquire(name, lane=lane))
            node.await_stats(name, queue_depth=len(waiters))
        lanes = node.stats(name)["lanes"]
        assert (lanes["busy"]["queue_depth"], lanes["quiet"]["queue_depth"]) == (8, 1)

    order = []
    for waiter in as_done(waiters):
        with waiter.result() as lease:
            order.append(lease["lane"])
    assert "quiet" in order[:2]


def test_the_ceiling_of_a_lane_rejects_until_it_is_removed(client, node):
    name = node.create(limits=HOURLY, lanes={"batch": {"max": {"calls": 1}}})
    client.acquire(name, lane="batch").leave()
    with pytest.raises(Failure, match="Rejected") as raised:
        client.acquire(name, lane="batch", timeout_ms=0)
    assert raised.value["violated"] == ["lane:calls"]
    with pytest.raises(Failure, match=r"WaitTimeout: .*lane has reached its max"):
        client.acquire(name, lane="batch", timeout_ms=50)

    assert client.call("resources.patch", name, {"lanes": {"batch": None}})["lanes"] == {}
    assert client.try_acquire(name, lane="batch")
    with pytest.raises(Failure, match=r"ConfigurationError: .*tpm"):
        client.call("resources.patch", name, {"lanes": {"batch": {"max": {"tpm": 1}}}})


def test_the_leases_of_a_lane_are_listed(client, node):
    def lanes(**only):
        return [lease["lane"] for lease in client.call("resources.leases", name, "held", **only)]

    name = node.create(slots=2)
    with client.acquire(name, lane="pro:a+b"), client.acquire(name, lane="other"):
        assert sorted(lanes()) == ["other", "pro:a+b"]
        assert (lanes(lane="pro:a+b"), lanes(lane="unused")) == (["pro:a+b"], [])


def test_the_usage_of_a_lane_is_read_and_set(client, node):
    def remaining(method, *args):
        return client.call(f"resources.{method}", name, *args, lane="pro:a+b")["lane"]["max"]["calls"]["remaining"]

    name = node.create(limits=HOURLY, lanes={"pro:*": {"max": {"calls": 2}}})
    client.acquire(name, lane="pro:a+b").leave()
    assert remaining("usage") == 1
    assert [remaining("set_usage", {"calls": used}) for used in (2, 0)] == [0, 2]
    assert client.call("resources.set_usage", name, {"calls": 7})["limits"]["calls"]["quota_used"] == 7
    for used, message in (({"calls": -1}, "calls"), (3, "units by limit"), ({"tpm": 1}, "not a limit")):
        with pytest.raises(Failure, match=f"ConfigurationError: .*{message}"):
            client.call("resources.set_usage", name, used)


@pytest.mark.parametrize(
    ("id_", "encoded"),
    [("auth0|123", "auth0%7C123"), ("auth0%7C123", "auth0%257C123"), ("müller", "m%C3%BCller"), (0, "0")],
)
def test_each_id_has_its_own_lane_and_instance(client, node, id_, encoded):
    name = node.create(slots=2)
    with client.acquire(name, lane=id_) as lease, client.acquire(name, lane=lease["lane"]):
        assert lease["lane"] == str(id_)
        assert [each["lane"] for each in client.call("resources.leases", name)] == [encoded] * 2

    template = uuid.uuid4().hex
    node.request("PUT", f"/templates/{template}", {"match": f"{template}:*", "limits": HOURLY})
    with client.acquire(f"{template}:{encoded}") as lease:
        assert client.call("resources.stats", lease["resource"])["held"] == 1
    assert [each["name"] for each in client.call("resources.list", prefix=template)] == [f"{template}:{encoded}"]
