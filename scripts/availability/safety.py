"""Checks the bounds of docs/guarantees.md. A grant was decided at some time between its request and its response."""

from __future__ import annotations

import itertools
import subprocess
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

from .record import RATE_QUOTA, RATE_WINDOW_S, TENANT_CAP, Grant, Record

# Covers the drift of the nodes' clocks, and their rounding.
_SLACK_S = 0.005


def violations(record: Record) -> Iterator[str]:
    """Yields the violations that the clients' history shows."""
    by_resource: dict[str, list[Grant]] = defaultdict(list)
    for grant in sorted(record["grants"], key=lambda grant: grant["received"]):
        by_resource[grant["resource"]].append(grant)
    for resource, grants in by_resource.items():
        found = [*_tokens(grants), *_budgets(grants)]
        if resource.startswith("lock"):
            found += _lock(grants)
        if resource == "rate":
            found += _rate(grants)
        if (counted := record["counted"].get(resource, len(grants))) < len(grants):
            found.append(f"{len(grants)} grants were acknowledged, but only {counted} are counted")
        yield from (f"{resource}: {text}" for text in found[:3])


def _tokens(grants: list[Grant]) -> Iterator[str]:
    fenced = sorted((grant["token"], grant["sent"], grant["received"]) for grant in grants if grant["token"])
    previous, latest_sent = None, float("-inf")
    for token, sent, received in fenced:
        if token == previous or received < latest_sent:
            yield f"the fencing token {token} is duplicated or out of order"
        previous, latest_sent = token, max(latest_sent, sent)


def _budgets(grants: list[Grant]) -> Iterator[str]:
    """A region counts its own spend exactly, even in a partition."""
    for tenant, count in Counter(grant["tenant"] for grant in grants).items():
        if tenant and count > TENANT_CAP:
            yield f"the tenant {tenant} got {count} grants in one region"


def _lock(grants: list[Grant]) -> Iterator[str]:
    for first, second in itertools.pairwise(grant for grant in grants if grant["ended"] > grant["received"]):
        if second["received"] < first["ended"] - _SLACK_S:
            yield f"two holders at {second['received']:.3f} s"


def _rate(grants: list[Grant]) -> Iterator[str]:
    for since in (grant["sent"] for grant in grants):
        count = sum(since <= grant["sent"] and grant["received"] < since + RATE_WINDOW_S - _SLACK_S for grant in grants)
        if count > RATE_QUOTA:
            yield f"{count} grants in the window from {since:.3f} s"


def log_violations(binary: Path, directory: Path) -> Iterator[str]:
    """Replays each node's log, which also has the grants that no client received."""
    for data in sorted(directory.glob("node-?")):
        done = subprocess.run([binary, "verify-log", "--data", data], capture_output=True, text=True)
        if done.returncode:
            yield f"verify-log of {data.name}: {done.stdout}{done.stderr}"
