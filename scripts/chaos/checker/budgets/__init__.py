"""Checks of budgets, prices, daily usage and `fail_fast`, from the tenants' history alone.

A request was decided at some time between its first attempt and its response, and so was its
release. That gives the least and the most that it can have counted at any time. A grant must fit
beside the least of the others, and a rejection must not fit beside the most.
"""

from __future__ import annotations

from ..records import Folder, objects
from ..report import Report
from .checks import checks
from .requests import read


def extend(report: Report, folder: Folder) -> None:
    """Adds the checks to a report. A check with nothing to examine fails the run."""
    notes = folder.notes["budgets"]
    requests = read((record for _, record in objects(folder.path / notes["history"])), notes["prices"])
    found = checks(requests, notes)
    report.checks += found
    report.weak += [f"{check.name} examined no {check.unit}" for check in found if not check.looked]
    report.figures["tenants' requests with an unknown outcome"] = sum(len(each.endings) > 1 for each in requests)
