"""A usage report is complete, or it fails."""

import dataclasses
import re

import pytest
from driver.client import Client
from driver.worker import Failure

from cluster import Cluster

pytestmark = pytest.mark.simulated

PRICED = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}, "prices": {"one": 1_000_000}}


def use(client, name, **settings):
    client.call("resources.put", name, {**PRICED, **settings})
    client.acquire(name).leave()


def names(rows):
    return [row["resource"] for row in rows]


def forward_one_row(request, url):
    """Forwards a request for a page, so that a report has a page for each row."""
    return dataclasses.replace(request, path=re.sub(r"limit=\d+", "limit=1", request.path)).forward(url)


def test_a_report_that_lacks_daily_rows_fails_unless_it_is_monthly_or_may_be_partial(worker, own_node, scripted):
    writer = Client(worker, own_node.url)
    url = scripted.node(lambda request: forward_one_row(request, own_node.url))
    client = Client(worker, url)
    for name in ("a", "b"):
        use(writer, name)
    assert (names(client.call("daily_usage")), len(scripted.requests) > 1) == (["a", "b"], True)

    use(writer, "monthly", usage_days=0)
    advice = {"python": "allow_partial=True", "typescript": "allowPartial: true"}[worker.language]
    with pytest.raises(Failure, match=f"IncompleteReport: .*only monthly rows.*{advice}") as raised:
        client.first("daily_usage")
    [gap] = raised.value["gaps"]
    assert (names(raised.value["rows"]), raised.value["unreachable"]) == (["a", "b"], [])
    assert names(client.call("daily_usage", period="month")) == ["a", "b", "monthly"]

    worker.warnings.clear()
    assert names(Client(worker, url).call("daily_usage", allow_partial=True)) == ["a", "b"]
    [warning] = worker.warnings
    assert warning.endswith(gap)


def test_text_does_not_allow_a_partial_report(client):
    with pytest.raises(Failure, match=r"ConfigurationError: (allow_partial is|Invalid allowPartial) 'false'"):
        client.call("daily_usage", allow_partial="false")


def test_a_region_that_fails_after_the_first_page_fails_the_whole_report(worker, scripted, tmp_path):
    def kill_us_after_the_first_page(request):
        if len(scripted.requests) == 2:
            cluster.kill(2)
        return forward_one_row(request, cluster.urls[1])

    missing = {"python": "cannot reach us", "typescript": "the usage in us is missing"}[worker.language]
    with Cluster(tmp_path, {"eu": 1, "us": 1}) as cluster:
        cluster.start()
        client = Client(worker, cluster.urls[1])
        for name in ("eu-1", "eu-2", "us"):
            use(client, name, placement=name[:2])
        assert names(client.call("daily_usage")) == ["eu-1", "eu-2", "us"]

        for url in (scripted.node(kill_us_after_the_first_page), cluster.urls[1]):
            with pytest.raises(Failure, match=f"IncompleteReport: .*{missing}") as raised:
                Client(worker, url).first("daily_usage")
            assert names(raised.value["rows"]) == ["eu-1", "eu-2"]
            assert "us" in raised.value["unreachable"]

        assert names(client.call("daily_usage", allow_partial=True)) == ["eu-1", "eu-2"]
        assert missing in str(worker.warnings)
