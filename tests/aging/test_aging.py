"""Takes a real node through years of its own clock. Under a constant population, nothing may keep growing."""

import contextlib
import signal
from collections import defaultdict
from datetime import timedelta
from statistics import mean

import pytest
from aged_node import MIB, AgedNode, disk_bytes
from population import TENANTS, Population, acquire, define, invoices, use_once

# Turns begin at 02:00, 22:00, 18:00 and so on, so no lease ends near midnight.
TURN = timedelta(hours=20)
# 900 days, twice the longest retention.
TURNS = 1_080
# The log is freed in chunks of 16 MiB. At this load, one takes half of the run to fill, so the log has a
# fixed bound instead of a comparison between quarters.
LOG_BYTES_MAX = 20 * MIB


@pytest.fixture
def node(tmp_path):
    with contextlib.closing(AgedNode(tmp_path)) as node:
        node.skip((node.now() + timedelta(days=1)).replace(hour=2, minute=0) - node.now())
        define(node.api)
        yield node


def checkpoint(node, allowance=32 * MIB):
    """Returns the metrics after a checkpoint, the size of its records, and that of `state/`."""
    metrics = node.checkpoint()
    records = sum(value for series, value in metrics.items() if series.startswith("ratequeue_checkpoint_size_bytes"))
    files = disk_bytes(node.data / "state")
    assert files <= 8 * records + allowance, f"{files / MIB:.0f} MiB of files for {records / MIB:.1f} MiB of records"
    return metrics, records, files


def assert_invoices(node, population, first, last):
    months = f"{first:%Y-%m}", f"{last:%Y-%m}"
    expected = {key: spend for key, spend in population.ledger.items() if months[0] <= key[0] <= months[1]}
    assert expected
    assert invoices(node.api, first.date(), last.date()) == expected


def test_short_checkpoint_files_follow_the_state(node):
    population = Population(batches=4)
    for _ in range(45):
        population.turn(node.api, node.now().date())
        # Tighter than the documented bound, so that growth shows within a short run.
        checkpoint(node, allowance=12 * MIB)
    node.restart(signal.SIGKILL)
    # Any decision first expires the leases that are due.
    acquire(node.api, [{"resource": "user:last"}])
    assert_invoices(node, population, node.now(), node.now())


def test_long_idle_tenants_take_no_more_memory_after_twelve_hours(node):
    use_once(node.api, TENANTS)
    memory = []
    for seconds in (60, 12 * 3600 - 60):
        node.live(seconds)
        memory.append(node.memory_bytes() / MIB)
    series = node.api.ok("GET", "/v1/stats?range=24h&resource=chat")["resources"]["chat"]
    assert sum(filter(None, series["recorded_s"])) > 11 * 3600
    print(f"{memory[0]:.1f} MiB after a minute, {memory[-1]:.1f} MiB after twelve hours")
    assert node.api.ok("GET", "/v1/templates/tenants")["instances"] == TENANTS
    assert memory[-1] <= memory[0] + 20


def test_long_nothing_grows_in_900_days(node):
    population, begin = Population(batches=1), node.now()
    quarters = [defaultdict(list) for _ in range(4)]
    series = [set() for _ in range(4)]
    for turn in range(TURNS):
        today, quarter = node.now(), turn * 4 // TURNS
        node.live(4)
        population.turn(node.api, today.date())
        node.live(2)
        # The checkpoint can take a second interval, after which this turn's users are no longer listed.
        scrape = node.metrics()
        # A restart would hide a leak, so the half that is compared has none.
        if quarter < 2 and turn % 60 == 30:
            node.restart(signal.SIGKILL if turn % 120 == 30 else signal.SIGTERM)
        metrics, records, files = checkpoint(node)
        acquire(node.api, [{"resource": "user:last"}])

        samples = quarters[quarter]
        log = disk_bytes(node.data / "log")
        assert log <= LOG_BYTES_MAX
        sizes = {"records": records, "state": files, "history": disk_bytes(node.data / "history"), "log": log}
        sizes |= {"all but log": disk_bytes(node.data) - log, "memory": node.memory_bytes()}
        for name, size in sizes.items():
            samples[f"{name} (MiB)"].append(size / MIB)
        samples["state, of its limit"].append(files / (8 * records + 32 * MIB))
        samples["descriptors"].append(metrics["process_open_fds"])
        samples["series in a scrape"].append(len(scrape))
        series[quarter].update(scrape)
        if quarter >= 2 and turn % 11 == 0:
            samples["start (CPU s)"].append(node.start_cpu_s())

        node.skip(begin + (turn + 1) * TURN - node.now())
        if node.now().month != today.month:
            assert_invoices(node, population, today, today)
    assert_invoices(node, population, node.now() - timedelta(days=365), node.now())

    for samples, names in zip(quarters, series, strict=True):
        samples["distinct series"].append(len(names))
    print("The mean and the maximum in each quarter:")
    for name in quarters[3]:
        cells = [f"{mean(each[name]):9.2f} {max(each[name]):9.2f}" if each[name] else " " * 19 for each in quarters]
        print(f"{name:20}", " | ".join(cells))
    grown = {name for name, last in quarters[3].items() if mean(last) > 1.1 * mean(quarters[2][name])}
    assert grown <= {"log (MiB)"}
