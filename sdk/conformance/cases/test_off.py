"""The URL `off`, under which a client grants everything without a node."""

import pytest
from driver.client import Client
from driver.worker import Failure

pytestmark = pytest.mark.simulated


@pytest.mark.fresh(RATEQUEUE_URL="off", RATEQUEUE_API_KEY="@/missing/key", RATEQUEUE_CA="/missing/ca.crt")
def test_everything_is_granted_without_credentials_and_the_process_logs_that_once(worker):
    client = Client(worker, None)
    with client.acquire("a/b", load={"input": 10**9}, lane="José", ttl_ms=1) as first:
        second = client.try_acquire(["x", "y"])
        first.call("report", {"input": 5})
        first.call("feedback", outcome="throttled", retry_after_ms=30_000)
        first.call("extend", "1m")
    assert (first["resource"], first["lane"], first["degraded"], second["resource"]) == ("a/b", "José", False, "x")
    assert first["fencing_token"] < second["fencing_token"]
    assert (first.read()["released"], first.read()["lost"]) == (True, False)

    other = Client(worker, "off", background_release=True, on_unavailable={"local": 1})
    with worker.simultaneously():
        acquires = [other.start_acquire("a/b", timeout_ms=0) for _ in range(300)]
    leases = [each.result() for each in acquires]
    assert len({lease["id"] for lease in leases}) == len({lease["fencing_token"] for lease in leases}) == 300
    leases[0].leave()
    assert other.call("flush") is True

    [warning] = worker.warnings
    assert all(words in warning for words in ("RATEQUEUE_URL", "is off", "nothing is limited"))


def test_arguments_are_still_checked(worker):
    client = Client(worker, "off")
    with pytest.raises(Failure, match=r"ConfigurationError: .*resource name"):
        client.acquire("a b")
    with pytest.raises(Failure, match=r"ConfigurationError: .*priority"):
        client.acquire("r", priority=10)


def test_a_call_that_needs_a_cluster_fails(worker):
    client = Client(worker, "off")
    for call in (
        ["resources.put", "acquire", {"limits": {}}],
        ["resources.pause", "r"],
        ["resources.stats", "r"],
        ["resources.leases", "r"],
        ["templates.put", "t", {"limits": {}}],
        ["daily_usage"],
    ):
        with pytest.raises(Failure, match=r"ConfigurationError: .*RATEQUEUE_URL"):
            client.call(*call)


def test_a_url_in_the_code_wins_over_the_variable(worker, node):
    name = node.create()
    worker.set_variables(RATEQUEUE_URL="off")
    client = Client(worker, node.url)
    with client.acquire(name):
        assert client.try_acquire(name) is None
        worker.set_variables(RATEQUEUE_URL=node.url)
        assert Client(worker, "off").try_acquire(name)
