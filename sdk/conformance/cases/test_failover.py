"""Requests under load, while the leader of a real cluster is killed."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from driver.admin import Admin
from waiting import eventually

from cluster import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

SENDERS = 30
LIMITS = {
    "slots": {"kind": "concurrency", "quota": 10},
    "requests": {"kind": "rate", "quota": 10**6, "window_ms": 3_600_000, "cost": "one"},
}


def test_no_request_fails_or_runs_without_a_lease_when_the_leader_is_killed(via, account, tmp_path):
    provider, statuses, is_over = account(latency_s=0.05, limits={"requests": 10**9}), [], threading.Event()

    def keep_sending(limited):
        while not is_over.is_set():
            statuses.append(limited.status("/v1/chat/completions", {"model": "m", "messages": []}))

    with Cluster(tmp_path) as cluster, ThreadPoolExecutor(SENDERS) as threads:
        cluster.start()
        with closing(Admin(cluster.urls[1])) as admin:
            admin.put("r", limits=LIMITS)
        senders = threads.map(keep_sending, [via.limit(cluster.url, "r", provider.url)] * SENDERS)
        try:
            eventually("requests are served", lambda: len(statuses) >= 100, 60)
            killed = cluster.kill_leader("r")
            before = len(statuses)
            eventually("the new leader serves requests", lambda: len(statuses) >= before + 200, 60)
        finally:
            is_over.set()
        list(senders)

        assert set(statuses) == {200}
        with closing(Admin(cluster.urls[killed % 3 + 1])) as admin:
            assert admin.charged("r") == {"slots": 0, "requests": len(statuses)}
    assert provider.counts()["requests"] == len(statuses)
