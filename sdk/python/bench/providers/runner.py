"""Runs rows side by side in real time, each with and without RateQueue."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import provider as mock

import ratequeue

from .model import ROOT, Row
from .servers import Servers, litellm_key
from .worker import Log

WORKERS = {
    "python": [sys.executable, "-m", "bench.providers.worker"],
    "typescript": ["node", str(ROOT / "sdk/typescript/build/bench/worker.js")],
}
CASES_PER_PROCESS = 14
STAGGER_S = 0.7
"""The time between the starts of two cases, so that their bursts do not compete for the CPU."""
SAMPLE_S = 10
GITHUB_RECIPE: Any = {
    "limits": {"load_rate": {"kind": "rate", "algorithm": "sliding_window", "quota": 10**6, "window_ms": 3_600_000}},
    "queue": {"max_wait_ms": 3_900_000},
    "feedback": {"max_pause_ms": 3_600_000},
}
PRICES = {"input": 2_500_000, "output": 10_000_000, "cache_read": 2_500_000}
BUDGET: Any = {"limits": {"spend_per_month": {"kind": "rate", "quota": 10**12, "period": "month", "cost": "spend"}}}


@dataclass
class Case:
    """One side of a row. It has its own account at the mock, and its own quota at nginx or LiteLLM."""

    name: str
    row: Row
    limited: bool
    account: mock.Account
    url: str
    delay_s: float = 0
    api_key: str = "mock"
    resource: str | None = None
    log: Log = field(default_factory=Log)
    charges: list[dict[str, float]] = field(default_factory=list)
    """The units that the mock counted, each with its time "at" since the start of the case."""
    stats: list[tuple[float, dict[str, Any]]] = field(default_factory=list)
    """Samples of the resource's stats."""
    accepted: dict[str, float] = field(default_factory=dict)
    """The Unix time at which the mock accepted each job, by its id."""
    strays: int = 0
    control: Case | None = None
    """The limited case of the row that the target names."""

    @property
    def client(self) -> str:
        return self.row.client if self.limited else "baseline"

    def describe(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "url": self.url,
            "api_key": self.api_key,
            "model": self.name,
            "resource": None if self.client == "proxy" else self.resource,
            "workload": asdict(self.row.workload),
            "background": self.row.background and asdict(self.row.background),
            "delay_s": self.delay_s,
            "seconds": self.row.seconds,
        }


def plan(rows: list[Row], mock_url: str, seed: int) -> tuple[list[Case], list[tuple[Case, Case]]]:
    """Returns all cases, and the two of each row. Rows with the same provider and workload share their baseline."""
    cases: list[Case] = []

    def add(name: str, row: Row, limited: bool) -> Case:
        account = mock.Account(mock_url, **row.provider.mock_settings(seed))
        cases.append(Case(name, row, limited, account, account.url))
        return cases[-1]

    def setup(row: Row) -> object:
        return row.provider, replace(row.workload, options={}), row.background, row.seconds

    pairs: list[tuple[Case, Case]] = []
    for row in rows:
        shared = (case for case, _ in pairs if setup(case.row) == setup(row))
        pairs.append((next(shared, None) or add(f"{row.name}-without", row, False), add(row.name, row, True)))
    # The longest cases start first, which keeps the run short.
    for number, case in enumerate(sorted(cases, key=lambda case: -case.row.seconds)):
        case.delay_s = STAGGER_S * number
        case.control = next((each for each in cases if each.name == case.row.target.control), None)
    return cases, pairs


def create_resource(client: ratequeue.Client, row: Row) -> str:
    """Returns the resource name that the user's process passes."""
    definition = GITHUB_RECIPE if row.preset == "github" else getattr(ratequeue.presets, row.preset)(**row.numbers)
    if row.has_budget:
        client.resources.put(f"budget:{row.name}", BUDGET)
        definition = {**definition, "prices": PRICES, "budgets": [f"budget:{row.name}"]}
    if row.numbers or row.preset == "github":
        client.resources.put(row.name, definition)
        return row.name
    template: Any = {**definition, "match": f"{row.name}/*"}
    client.templates.put(row.name, template)
    return f"{row.name}/{{model}}"


def connect(servers: Servers, cases: list[Case]) -> None:
    """Starts the servers in front of the mock, and points the cases at them."""
    if behind := [case for case in cases if case.row.provider.limiter == "nginx"]:
        url = servers.nginx({case.name: (case.row.provider, case.url) for case in behind})
        for case in behind:
            case.url = f"{url}/{case.name}"
    if behind := [case for case in cases if case.row.provider.limiter == "litellm"]:
        url = servers.litellm({case.name: case.url for case in behind})
        for case in behind:
            case.url, case.api_key = url, litellm_key(case.name, case.row.provider)
    for case in cases:
        if case.client == "proxy" and case.resource:
            case.url = servers.proxy(case.name, case.url, case.resource)


def start_workers(servers: Servers, cases: list[Case]) -> dict[str, subprocess.Popen[str]]:
    """Baselines have their own processes, so that their retries delay no limited case. So do rows that bound waits."""
    groups: dict[tuple[str, bool], list[dict[str, Any]]] = {}
    for case in cases:
        groups.setdefault((case.client, case.row.target.bounds_waits), []).append(case.describe())
    workers: dict[str, subprocess.Popen[str]] = {}
    for (client, _), own in groups.items():
        count = -(-len(own) // CASES_PER_PROCESS)
        for number in range(count):
            name = f"worker-{client}-{len(workers)}"
            command = [*WORKERS.get(client, WORKERS["python"]), json.dumps(own[number::count])]
            workers[name] = servers.spawn(name, command, piped=True)
    for name, worker in workers.items():
        read_line(name, worker)
    for worker in workers.values():
        print("start", file=worker.stdin, flush=True)
    return workers


def read_line(name: str, worker: subprocess.Popen[str]) -> str:
    line = worker.stdout.readline() if worker.stdout else ""
    if not line:
        raise RuntimeError(f"{name} failed: see {name}.log in the output directory")
    return line


def sample_stats(client: ratequeue.Client, cases: list[Case], started: float) -> None:
    end = started + max(case.delay_s + case.row.seconds for case in cases)
    while (left := end - time.monotonic()) > 0:
        time.sleep(min(SAMPLE_S - (time.monotonic() - started) % SAMPLE_S, left))
        for case in cases:
            # A template's instance exists only after its first request.
            with suppress(ratequeue.NotFound):
                if case.resource:
                    stats = client.stats(case.resource.format(model=case.name))
                    case.stats.append((time.monotonic() - started - case.delay_s, stats))


def read_charges(case: Case, counts: dict[str, Any], started: float) -> list[dict[str, float]]:
    """Returns a charge for each arrival, and one for each part of the output that was counted later."""
    # The account's clock starts with its first request. LiteLLM sends one of its own when it starts.
    shift = time.monotonic() - counts["now"] - started - case.delay_s
    charges = []
    for charge in counts["charges"]:
        produced = charge.pop("produced")
        later = sum(tokens for _, tokens in produced)
        charges.append({**charge, "tokens": charge["tokens"] - later, "output": charge["output"] - later})
        charges += [
            {"at": at, "requests": 0, "input": 0, "tokens": tokens, "output": tokens} for at, tokens in produced
        ]
    return [{**charge, "at": max(0, charge["at"] + shift)} for charge in charges]


def run(rows: list[Row], seed: int, directory: Path) -> tuple[list[tuple[Case, Case]], list[float]]:
    """Returns the baseline and the limited case of each row, and samples of the workers' event loop lag."""
    with ExitStack() as stack:
        servers = Servers(stack, directory)
        client = stack.enter_context(ratequeue.Client(servers.node_url))
        cases, pairs = plan(rows, servers.mock_url, seed)
        for _, case in pairs:
            case.resource = create_resource(client, case.row)
        connect(servers, cases)
        workers = start_workers(servers, cases)
        started = time.monotonic()
        sample_stats(client, cases, started)

        results = [json.loads(read_line(name, worker)) for name, worker in workers.items()]
        logs = {name: log for result in results for name, log in result["cases"].items()}
        for case in cases:
            counts = case.account.counts()
            case.log, case.charges = Log(**logs[case.name]), read_charges(case, counts, started)
            case.accepted, case.strays = counts["accepted"], counts["strays"]
        return pairs, [lag for result in results for lag in result["lags_s"]]
