"""Checks of global budgets with regional copies, from the tenants' history and the scenario's journal alone.

They extend the rule of checker/budgets/ across regions. A grant must fit beside the least, and a rejection must not
fit beside the most, that its own region counted during the request, and that each other region counted since 2 s
before the request or before the outage that it met. For a tenant that uses one region, the second part is empty.

    timeline.py   what a region must have learned by a given time: periods, caps and pauses
    ledger.py     the least and the most that a tenant's requests can have counted
    checks.py     the rules
    coverage.py   whether the run exercised them
"""

from __future__ import annotations

from ..budgets.requests import read
from ..records import Folder, objects
from ..report import Report
from . import coverage
from .checks import checks
from .ledger import Ledger
from .timeline import Timeline


def extend(report: Report, folder: Folder) -> None:
    """Adds the checks to a report."""
    notes = folder.notes["copies"]
    requests = read((record for _, record in objects(folder.path / notes["history"])), notes["prices"])
    journal = [record for _, record in objects(folder.path / notes["journal"])]
    timeline = Timeline(journal, notes["caps"], notes["period_starts"], folder.notes["margin_ms"] * 1e6)
    ledger = Ledger(requests, timeline)
    report.checks += checks(ledger, journal)
    figures = coverage.figures(ledger, journal)
    report.figures |= figures
    report.weak += coverage.weaknesses(ledger, figures)
