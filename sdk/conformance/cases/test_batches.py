"""Requests that start at the same time share a batch. Threads do not batch them."""

import pytest
from driver.client import Client
from driver.crowd import Crowd, leave_all
from driver.worker import Failure

pytestmark = [pytest.mark.simulated, pytest.mark.clients("asyncio", "typescript", "rust")]


def count(scripted, kind):
    return len(scripted.received(kind)) + len(scripted.received(f"{kind}:batch"))


@pytest.mark.parametrize("slots", [300, 100])
def test_simultaneous_acquires_and_releases_need_few_requests(worker, node, scripted, slots):
    name, client = node.create(slots), Client(worker, scripted.gateway(node.url).url)
    leases, codes = [], []
    for acquire in Crowd(client, [name] * 300, timeout_ms=0, metadata={"job": "7"}).acquires:
        try:
            leases.append(acquire.result())
        except Failure as failure:
            codes.append(failure["code"])
    assert (len({lease["id"] for lease in leases}), codes) == (slots, ["limit-exceeded"] * (300 - slots))
    leave_all(leases)
    assert node.stats(name)["held"] == 0

    # TypeScript sends its first 16 requests of a kind alone. A batch has at most 256 items.
    alone = 16 if worker.name == "typescript" else 0
    assert count(scripted, "acquire") == alone + 2
    assert count(scripted, "release") == alone + (2 if slots > 256 else 1)
