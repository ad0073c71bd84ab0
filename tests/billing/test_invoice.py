"""Sends each kind of request through each client, and compares the invoice with the provider's ledger.

    invoice/kinds.py       the table of requests
    invoice/provider.py    the mock provider, with formats.py, ledger.py and price_list.py
    invoice/resources.py   the prices and budgets that the operator has given
    invoice/stage.py       the cluster, the provider and the workers of workers.py
    invoice/cells.py       the requests of one cell, and the checks of its cap
    invoice/audit.py       the checks of a tenant's invoice
    invoice/bursts.py      100 requests at once

The short tests share one node, and one process of each client. Each long test has three nodes, and four processes of
one client.
"""

import asyncio
from collections import Counter
from contextlib import contextmanager

import pytest
from invoice import bursts
from invoice.cells import play_kind
from invoice.kinds import KINDS
from invoice.stage import Stage
from workers import WORKERS

from cluster import Cluster

APIS = ("chat", "responses", "messages")


@contextmanager
def staged(directory, script, clients, nodes, background_release=False):
    """Yields a stage, and the function that runs a coroutine on its event loop."""
    with Cluster(directory, {"eu": nodes}) as cluster, asyncio.Runner() as runner:
        cluster.start()
        stage = Stage(cluster.url)
        try:
            runner.run(stage.start(clients, directory, script, background_release))
            yield stage, runner.run
        finally:
            runner.run(stage.stop())


@pytest.fixture(scope="module")
def mixed(tmp_path_factory, script):
    with staged(tmp_path_factory.mktemp("invoice"), script, WORKERS, nodes=1) as started:
        yield started


@pytest.fixture(params=WORKERS)
def fleet(request, tmp_path, script):
    with staged(tmp_path, script, [request.param] * 4, nodes=3) as started:
        yield started


def require_none(violations):
    if violations:
        lines = [each if count == 1 else f"{count} x {each}" for each, count in Counter(violations).items()]
        pytest.fail("\n".join(lines), pytrace=False)


def check_bursts(started, play, kinds):
    """Plays the bursts of several tenants at the same time."""
    stage, run = started

    async def play_all():
        for kind in kinds.values():
            await stage.prepare(kind)
        return await asyncio.gather(*(play(stage, kind) for kind in kinds.values()))

    results = dict(zip(kinds, run(play_all()), strict=True))
    for name, result in results.items():
        print(f"{name}: {result.figures}")
    require_none([f"{name}: {each}" for name, result in results.items() for each in result.violations])


@pytest.mark.parametrize("name", KINDS)
def test_short_invoice(mixed, name):
    stage, run = mixed
    require_none([f"{cell.client}: {each}" for cell in run(play_kind(stage, KINDS[name])) for each in cell.violations])


def test_short_burst_stays_within_one_request_of_the_cap(mixed):
    check_bursts(mixed, bursts.exhaust_cap, {"messages": bursts.request("messages", bursts.MAXIMUM)})


def test_short_burst_within_the_cap_is_not_delayed(mixed):
    check_bursts(mixed, bursts.fit_cap, {"messages": bursts.request("messages", bursts.MAXIMUM)})


@pytest.mark.parametrize("client", WORKERS)
def test_long_invoices_with_background_release(client, tmp_path, script):
    with staged(tmp_path, script, [client] * 4, nodes=3, background_release=True) as (stage, run):
        played = {name: run(play_kind(stage, kind)) for name, kind in KINDS.items() if client in kind.clients}
    audits = [each for cells in played.values() for cell in cells for each in cell.audits if each.leases]
    rounding = max(abs(each.invoice - each.known) / each.leases for each in audits)
    print(
        f"{len(played)} kinds, {sum(each.leases for each in audits)} requests served: invoiced "
        f"{sum(each.invoice for each in audits)} for a known {sum(each.known for each in audits):.1f}, "
        f"at most {rounding:.2f} apart for each lease"
    )
    require_none([f"{name}: {each}" for name, cells in played.items() for cell in cells for each in cell.violations])


def test_long_burst_stays_within_one_request_of_the_cap(fleet):
    kinds = {api: bursts.request(api, bursts.MAXIMUM) for api in APIS}
    check_bursts(fleet, bursts.exhaust_cap, {**kinds, "chat without a maximum": bursts.request("chat", None)})


def test_long_burst_with_maxima_above_the_cap_succeeds(fleet):
    stage, _ = fleet
    stage.provider.counts_maximum = False
    check_bursts(fleet, bursts.take_turns, {api: bursts.request(api, 64_000) for api in APIS})


def test_long_burst_with_counted_maxima_above_the_cap_is_rejected(fleet):
    check_bursts(fleet, bursts.reserve_too_much, {"chat": bursts.request("chat", 64_000)})


def test_long_burst_within_the_cap_is_not_delayed(fleet):
    check_bursts(fleet, bursts.fit_cap, {api: bursts.request(api, bursts.MAXIMUM) for api in APIS})
