"""Each SDK of ``sdk_table.py``, through each client that applies to it, with the SDK's default retries.

A cell has four parts, each with its own model and resource:

- Under a preset with prices and a limit of two requests, a response and a stream are billed their reported usage.
- The third request ends with a timeout, and does not reach the provider.
- A request of a tenant whose budget is exhausted is rejected, and does not reach the provider.
- Under a plain limit on the load, which needs no tokens, a response is still charged its tokens.

Each client has one process for each language. They play their cells at the same time, before the first test.
"""

import contextlib
import itertools
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from urllib.parse import unquote

import httpx
import provider
import proxies
import pytest
from programs import Program
from sdk_table import CLIENTS, ROWS, Error, Row
from waiting import eventually

import ratequeue

RESOURCE = "table/{model}"
EXHAUSTED = "table-exhausted"
TIMEOUT_S = 0.5
AT_ONCE_S = 5
RETRIED_S = 15
"""Google's interactions take the longest: five timeouts, and 7.5 s between them."""
HUNG_S = 90
HOUR_MS = 3_600_001
"""Rate-limit headers do not apply to such a window."""
PRICES = {"input": 10**6, "output": 10**9, "cache_read": 10**6, "cache_write": 10**6}
"""The spend of a response has its output tokens in the thousands, and its input tokens in the units."""
MOCK = {"output": 20, "bytes_per_token": 2, "latency_s": 0, "token_s": 0}
"""With this tokenizer, no estimate equals the usage."""
FAILURES = [("timeout", "WaitTimeout", "wait-timeout", None), ("budget", "Rejected", "limit-exceeded", EXHAUSTED)]
_numbers = itertools.count()


@dataclass
class Cell:
    language: str
    client: str
    is_async: bool
    row: Row

    @property
    def name(self):
        return "-".join([self.language, self.client, *["async"] * self.is_async, self.row.sdk])

    @property
    def obstacle(self):
        cannot = self.row.cannot
        return cannot.get(self.client) or (cannot.get(f"async {self.client}") if self.is_async else None)

    def error(self, own):
        """Returns the error that the program gets. ``own`` is the class of RateQueue's error."""
        is_raised = self.client != "proxy" and (self.language == "python" or self.row.sdk.startswith("vercel"))
        return Error(own, "error") if is_raised else self.row.error


CELLS = [
    Cell(language, client, is_async, row)
    for language, clients in CLIENTS.items()
    for client in clients
    for row in ROWS[language]
    for is_async in ((False, True) if language == "python" else (False,))
]


def hourly(quota, cost):
    return {"kind": "rate", "quota": quota, "window_ms": HOUR_MS, "cost": cost}


class Part:
    """A model of a cell, with its resource and its account at the mock."""

    def __init__(self, stage, program, cell, definition):
        self._stage, self._program, self._cell = stage, program, cell
        self.model = cell.row.api.model.format(next(_numbers))
        self.resource = RESOURCE.format(model=self.model)
        self.account = provider.Account(stage.mock, **MOCK, script=cell.row.api.script or [])
        stage.client.resources.put(self.resource, definition)

    def call(self, stream=False):
        cell, api, url = self._cell, self._cell.row.api, self.account.url
        if cell.client == "proxy":
            url = url.replace(self._stage.mock, self._stage.proxies[api.provider])
        job = {"sdk": cell.row.sdk, "client": cell.client, "is_async": cell.is_async, "url": url, "model": self.model}
        job |= {"stream": stream, "resource": RESOURCE, "timeout_s": TIMEOUT_S, "provider": api.provider}
        job |= {"prefix": f"https://{api.host}" if api.host else url, "variable": api.variable}
        return self._program.run(job, HUNG_S)

    def used(self, resource=None):
        client = self._stage.client
        eventually("the leases are released", lambda: client.stats(self.resource)["held"] == 0)
        return {
            name: limit["used"] for name, limit in client.resources.usage(resource or self.resource)["limits"].items()
        }


@dataclass
class Stage:
    client: ratequeue.Client
    mock: str
    proxies: dict
    """The URL of a proxy for each value of ``--provider``."""

    def play(self, program, cell):
        preset = getattr(ratequeue.presets, cell.row.api.preset)()
        budget = f"table-budget-{next(_numbers)}"
        self.client.resources.put(budget, {"limits": {"spend": hourly(10**12, "spend")}})
        limits = {"requests": hourly(2, "one"), "input": hourly(10**6, "input"), "output": hourly(10**6, "output")}
        priced = {**preset, "limits": preset["limits"] | limits, "prices": PRICES}

        limited = Part(self, program, cell, {**priced, "budgets": [budget]})
        seen = {"response": limited.call(), "stream": limited.call(stream=True), "timeout": limited.call()}
        seen |= {"used": limited.used() | limited.used(budget), "sent": limited.account.counts()}
        rejected = Part(self, program, cell, {**priced, "budgets": [EXHAUSTED]})
        seen |= {"budget": rejected.call(), "sent over budget": rejected.account.counts()["requests"]}
        plain = Part(self, program, cell, {"limits": {"load_rate": hourly(10**6, "load")}})
        seen |= {"plain": plain.call(), "load": plain.used()["load_rate"]}
        return seen | {"resource": limited.resource}


def timeouts(node):
    """Counts the acquires of each resource that have timed out."""
    metrics = httpx.get(f"{node.url}/metrics", timeout=30).text
    pattern = r'^ratequeue_acquires_total\{resource="(.*?)",outcome="timed_out"\} (\d+)'
    return {resource: int(count) for resource, count in re.findall(pattern, metrics, re.MULTILINE)}


@pytest.fixture(scope="module")
def played(request, shared_node, mock):
    """The observations of each selected cell as a future, by the cell's name, and the timeouts of each resource."""
    cells = [item.callspec.params["cell"] for item in request.session.items if item.originalname == "test_cell"]
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(ratequeue.Client(shared_node.url))
        monthly = {"kind": "rate", "quota": 10**9, "period": "month", "cost": "spend"}
        client.resources.put(EXHAUSTED, {"limits": {"spend": monthly}})
        client.resources.set_usage(EXHAUSTED, {"spend": 10**9})
        flags = {"upstream": mock, "url": shared_node.url, "resource": RESOURCE, "wait": f"{TIMEOUT_S * 1000:.0f}ms"}
        names = {cell.row.api.provider for cell in cells if cell.client == "proxy"}
        stage = Stage(
            client, mock, {name: stack.enter_context(proxies.proxy(**flags, provider=name))[0] for name in names}
        )
        futures = {}
        for (language, _), own in itertools.groupby(cells, lambda cell: (cell.language, cell.client)):
            program = stack.enter_context(Program(language, "sdk", shared_node))
            thread = stack.enter_context(ThreadPoolExecutor(1))
            futures |= {cell.name: thread.submit(stage.play, program, cell) for cell in own if not cell.obstacle}
    return futures, timeouts(shared_node)


@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: cell.name)
def test_cell(cell, played):
    if cell.obstacle:
        pytest.skip(cell.obstacle)
    futures, timed_out = played
    seen, row = futures[cell.name].result(), cell.row

    for part in ("response", "stream", "plain"):
        assert "abc " in seen[part].get("text", ""), f"{part}: {seen[part]}"
    assert row.api.path in unquote(seen["sent"]["last"]["target"])
    assert (seen["sent"]["requests"], seen["sent over budget"]) == (2, 0)
    counted = {name: seen["used"][name] for name in ("requests", "input", "output", "spend")}
    assert counted == {"requests": 2, "input": 20, "output": 40, "spend": 40_020}
    assert seen["load"] == 30

    for part, own, code, budget in FAILURES:
        expected, error = cell.error(own), seen[part]
        found = [error.get(key) for key in ("error", "source", "code", "budget")]
        assert found == [expected.name, expected.source, code, budget], f"{part}: {error}"
        assert error["seconds"] < (RETRIED_S if expected.retries else AT_ONCE_S), f"{part}: {error}"
    assert timed_out[seen["resource"]] == 1 + expected.retries
