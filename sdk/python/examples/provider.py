"""Runs the repository's mock provider, so that the examples and tests need no account and no network."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Optional

MOCK = Path(__file__).resolve().parents[2] / "conformance" / "mock_provider.py"
_direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Account:
    """An account of the mock, with its own limits. ``settings`` are the fields of the mock's ``Settings``."""

    def __init__(self, mock_url: str, **settings: Any) -> None:
        name = uuid.uuid4().hex
        self.url = f"{mock_url}/{name}"
        self._control_url = f"{mock_url}/_accounts/{name}"
        self.reset(**settings)

    def reset(self, **settings: Any) -> None:
        """Replaces the settings and clears the counts."""
        self._control("PUT", json.dumps(settings).encode())

    def counts(self) -> Any:
        return self._control("GET", None)

    def _control(self, method: str, body: Optional[bytes]) -> Any:
        with _direct.open(urllib.request.Request(self._control_url, body, method=method), timeout=30) as response:
            return json.load(response)


def grants(node_url: str, resource: str) -> int:
    """Returns the number of leases that a RateQueue node has granted for a resource, to compare with the mock's count."""
    with _direct.open(f"{node_url}/metrics", timeout=30) as response:
        lines = response.read().decode().splitlines()
    wanted = ("ratequeue_acquires_total{", f'resource="{resource}"', 'outcome="granted"')
    return sum(int(line.split()[-1]) for line in lines if all(part in line for part in wanted))


@contextmanager
def serving() -> Iterator[str]:
    """Starts the mock on a free loopback port and yields its URL."""
    with subprocess.Popen([sys.executable, MOCK], stdout=subprocess.PIPE, text=True) as process:
        try:
            url = process.stdout.readline().strip() if process.stdout else ""
            if not url:
                raise RuntimeError(f"cannot start {MOCK}: run this from a checkout of the repository")
            yield url
        finally:
            process.terminate()


@contextmanager
def running(**settings: Any) -> Iterator[Account]:
    """Yields an account for an example. Afterwards prints its counts, and fails if it rejected a request."""
    with serving() as url:
        account = Account(url, **{"token_s": 0, "latency_s": 0.05, **settings})
        yield account
        counts = account.counts()
    print(f"requests {counts['requests']}, rejected {counts['rejected']}")
    assert counts["rejected"] == 0, "the provider's limits were exceeded"
