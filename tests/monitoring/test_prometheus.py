"""The alerts and the Grafana queries, on a cluster that is set up as in the README and budgets.md."""

import re
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.parse import quote
from uuid import uuid4

import pytest
from launcher import ROOT, retry_until_ok
from monitored import SPEEDUP, TIMEOUT_S, Monitored, wait_until

LOAD = {"input": 1_000, "output": 50}
USED = {"used": {"input": 1_000, "output": 20}}
# These alerts describe the machine that runs the test.
MACHINE = {"RateQueueDiskLow", "RateQueueNodeUnhealthy", "RateQueueSlowDisk", "RateQueueSlowDecisions"}


@pytest.fixture
def cluster(tmp_path):
    with Monitored(tmp_path) as cluster, cluster.started():
        cluster.shell(re.search(r"^ratequeue template create .*", (ROOT / "README.md").read_text(), re.M)[0])
        cluster.shell(re.search(r"```sh\n(.*?)```", (ROOT / "docs/budgets.md").read_text(), re.S)[1])
        yield cluster


def post(cluster, path, body, key):
    """Retries a 503 as the clients do, because a busy machine can cause an election."""
    return retry_until_ok(cluster.worker.request, "POST", path, body, key, within_s=TIMEOUT_S)


def request(cluster, resource, report, lane="acme"):
    path, key = f"/v1/resources/{quote(resource, safe='')}/acquire", uuid4().hex
    body = {"load": LOAD, "lane": lane, "wait_ms": 120_000}
    while (lease := post(cluster, path, body, key))["state"] == "waiting":
        pass
    post(cluster, f"/v1/leases/{lease['id']}/release", report, uuid4().hex)


@contextmanager
def workers(cluster, count, resource, report):
    stop = threading.Event()

    def work():
        while not stop.wait(0.02):
            request(cluster, resource, report)

    with ThreadPoolExecutor(count) as pool:
        futures = [pool.submit(work) for _ in range(count)]
        try:
            yield
        finally:
            stop.set()
            for future in futures:
                future.result()


def resources(panel):
    return {series["metric"].get("resource") for series in panel}


def test_a_saturated_cluster_fills_the_panels_and_raises_no_alert(cluster):
    headers = {**USED, "observed": {"rpm": {"limit": 120, "remaining": 1}}}
    with workers(cluster, 4, "openai/gpt-4o", headers), workers(cluster, 4, "paid/gpt-4o", USED):
        # Both have had a queue for longer than any `for` clause, and than their window.
        for queue in ('instance_queue_depth{resource="openai/gpt-4o"}', 'queue_depth{resource="paid/gpt-4o"}'):
            lasted = f"count_over_time((sum(ratequeue_{queue}) > 0)[1h:1s]) > {24 * 60 / SPEEDUP}"
            wait_until(lambda lasted=lasted: cluster.query(lasted))
        panels = cluster.panels()

    assert cluster.fired(".*", "alertname") <= MACHINE
    empty = {title for title, series in panels.items() if not series}
    assert empty == {"Paused", "Provider 429s and usage warnings", "Round trips between regions"}
    for title in ("Utilization", "Queue depth", "Pace"):
        assert "openai/gpt-4o" in resources(panels[title]), title
    assert resources(panels["Budgets"]) == {"tenant:acme"}
    assert any(float(series["value"][1]) > 0 for series in panels["Spend per hour"])


def test_budgets_that_run_out_and_a_provider_that_keeps_rejecting(cluster):
    cluster.shell("ratequeue resource set tenant:override --spend 200/month --create")
    for lane, dollars in {"below": 79, "near": 81, "over": 102, "override": 202, "runaway": 150}.items():
        request(cluster, "paid/gpt-4o", {**USED, "billed": {"output": dollars * 100_000}}, lane)

    # The healthy model hides the other in the sum of their template.
    throttled = {"outcome": "throttled", "retry_after_ms": 1_000}
    with workers(cluster, 1, "openai/down", throttled), workers(cluster, 1, "openai/up", USED):
        wait_until(lambda: cluster.fired("ProviderRejecting", "resource"))
        assert "openai/down" in resources(cluster.panels()["Provider 429s and usage warnings"])
    assert cluster.fired("ProviderRejecting", "resource") == {"openai/down"}

    wait_until(lambda: cluster.fired("Overdrawn", "resource"))
    assert cluster.fired("Overdrawn", "resource") == {"tenant:runaway"}
    low = {f"tenant:{lane}" for lane in ("near", "over", "override", "runaway")}
    assert cluster.fired("BudgetLow", "resource") == low


def test_a_lost_volume_and_a_total_outage(cluster):
    cluster.kill(3)
    shutil.rmtree(cluster.data_of(3))
    cluster.spawn(3)
    wait_until(lambda: cluster.fired("NodeOutsideCluster", "instance"))
    assert cluster.fired("NodeOutsideCluster", "instance") == {cluster.addresses[3]}
    assert not cluster.fired("ClusterDown", "job")

    cluster.kill(*cluster.addresses)
    wait_until(lambda: cluster.fired("ClusterDown", "severity") == {"critical"})
    assert not cluster.panels()["Groups without a leader"]
