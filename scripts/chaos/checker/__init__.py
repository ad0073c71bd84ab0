"""The checker of histories: reads the folder of a run, and finds what contradicts the promises of docs/guarantees.md.

It shares nothing with the server but the form of its answers, and trusts no clock of a server: what a client saw is
judged by the clients' clock, what a log says by the log alone. Every inference holds for calls whose outcome is
unknown, too: a finding is a fault, and no finding is a matter of luck.

    records.py    the files of a folder
    world.py      calls, put together by lease and by key, and what follows for certain from each
    limits.py     the limits that can have been in force
    oracle.py     how the checks of the next four files are declared
    held.py       how much is held at once
    rate.py       how much is admitted in a window and by a bucket, and how much is given back
    leases.py     what the answers say of one lease, and of one key
    order.py      the queue, and the times that answers tell
    logs.py       the decisions of all dumps, merged
    told.py       what clients were told is in the logs
    left.py       no answer says more time than is left
    recount.py    every bound, token, end and expiry, at every entry of the logs
    idle.py       nobody waits for what is there
    fast.py       what replaces the checks that fast grants weaken
    pace/         adaptive resources, and debits that end
    sharing/      lanes, templates, calendar windows and pools
    budgets/      budgets, prices, daily usage and early rejection
    copies/       global budgets with regional copies
    end.py        the nodes at the end, and whether the run did enough to mean anything
    cores.py      two checks at once, for a long run
    selftest.py   plants a violation of each kind and demands that it is found
"""
from __future__ import annotations

import gc
from pathlib import Path

from . import budgets, copies, cores, end, fast, idle, left, logs, oracle, pace, recount, sharing, told
from . import held, leases, order, rate  # noqa: F401 (they declare oracles)
from .records import Damaged, Folder
from .report import Check, Report
from .world import World

__all__ = ["Check", "Damaged", "Report", "check"]

# Fewer calls take seconds on one core.
_FORK_FROM = 100_000


def check(folder: Path, fork_from: int = _FORK_FROM) -> Report:
    """All checks of a run; on two cores if it has `fork_from` calls. Raises Damaged when a file is not what it should be."""
    # There are no cycles among millions of records, and looking for them takes half of the time.
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return _check(Folder(folder), fork_from)
    finally:
        if was_enabled:
            gc.enable()


def _check(folder: Folder, fork_from: int) -> Report:
    world = World(folder)
    both = cores.at_once if len(world.calls) >= fork_from else cores.in_turn
    report, merged = both(lambda: _of_calls(world), lambda: logs.Merged(folder, world))
    compared, recounted = both(lambda: [logs.agree(merged), *told.checks(world, merged), left.check(world, merged),
                                        rate.delivery(world, merged)],
                               lambda: [*recount.checks(world, merged), idle.check(world, merged)])
    report.checks += [*compared, *recounted, end.verify(folder), end.final(folder)]
    fast.extend(report, world, merged)
    pace.extend(report, world, merged)
    if "sharing" in folder.notes:
        sharing.extend(report, world, merged, folder.notes["sharing"])
    if "budgets" in folder.notes:
        budgets.extend(report, folder)
    if "copies" in folder.notes:
        copies.extend(report, folder)
    end.progress(report, folder, merged)
    return report


def _of_calls(world: World) -> Report:
    """What needs no log."""
    report = Report(oracle.checks(world))
    end.count(report, world)
    return report
