"""Measures 30 workers against a rate-limited mock provider, with and without RateQueue.

    RATEQUEUE_BIN=target/release/ratequeue python sdk/python/bench/providers.py [--chart FILE.svg | --pool]

Starts a node and the mock on loopback and contacts nothing else. Each case has its own resource and mock account, so all
run side by side, in real time. Prints a Markdown table, and exits with 1 if a case misses its target.

With --pool, the workers share three deployments instead, of which the preferred one starts to reject every request.

An external --worker gets a JSON array of cases as its last argument; see provider_worker.py for the protocol.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Optional

import ratequeue
from ratequeue.testing import Node

sys.path.insert(0, str(Path(__file__).parents[1] / "examples"))
import provider

WORKER = [sys.executable, str(Path(__file__).with_name("provider_worker.py"))]
WORKERS = 30
WARM_UP = 60
"""Seconds at the start that the share leaves out."""
QUOTAS = {"openai": {"rpm": 500, "tpm": 90_000}, "anthropic": {"rpm": 500, "itpm": 60_000, "otpm": 30_000}}
"""The default limits of the mock."""


@dataclass
class Scenario:
    title: str
    api: str
    min_share: float
    of_baseline: float = 0
    """Allowed 429s, as a fraction of the count without RateQueue."""
    of_requests: float = 0
    """Allowed 429s, as a fraction of the requests."""
    mock: dict[str, Any] = field(default_factory=dict)
    max_tokens: Optional[int] = 500
    stream: bool = False
    include_usage: bool = False
    headroom: bool = True
    """False removes the preset's headroom, which keeps 5 % of the quota unused."""

    def resource(self) -> ratequeue.ResourceSettings:
        resource: ratequeue.ResourceSettings = getattr(ratequeue.presets, self.api)(**QUOTAS[self.api])
        if not self.headroom:
            resource["feedback"]["headroom_percent"] = 0
        return resource

    @property
    def label(self) -> str:
        return f"{self.title} ({'OpenAI' if self.api == 'openai' else 'Anthropic'})"


SCENARIOS = [
    Scenario("Same limits", "openai", 0.92),
    Scenario("Same limits", "anthropic", 0.92),
    Scenario("Another consumer takes 30 %", "openai", 0.90, of_baseline=0.05, mock={"other": 0.3}),
    Scenario("Another consumer takes 30 %", "anthropic", 0.90, of_baseline=0.05, mock={"other": 0.3}),
    Scenario("max_tokens stays charged", "openai", 0.90, of_baseline=0.05, mock={"keeps": True}),
    Scenario("Streams with usage", "openai", 0.85, of_requests=0.01, max_tokens=None, stream=True, include_usage=True),
    Scenario("Streams without usage", "openai", 0.85, of_requests=0.01, max_tokens=None, stream=True),
    Scenario("Streams with usage", "anthropic", 0.85, of_requests=0.01, max_tokens=4096, stream=True),
    Scenario("Streams with max_tokens 4096", "openai", 0.75, of_requests=0.01, max_tokens=4096, stream=True),
]
POOLS = [
    Scenario("Preset", "openai", 0.92),
    Scenario("Preset without headroom", "openai", 0.95, headroom=False),
]
OUTAGE_AFTER = 30
"""Seconds after which the first deployment of a pool responds only with 429."""


@dataclass
class Case:
    """One scenario with one client. Without a resource it is the baseline."""

    scenario: Scenario
    name: str
    account: provider.Account
    resource: Optional[str]
    failed: int = 0
    requests: int = 0
    rejected: int = 0
    grants: int = 0
    share: float = 0

    def describe(self, url: str, resource: Optional[str], seconds: int) -> dict[str, Any]:
        scenario = self.scenario
        return {
            "name": self.name,
            "api": scenario.api,
            "base_url": url + ("/v1" if scenario.api == "openai" else ""),
            "resource": resource,
            "workers": WORKERS,
            "seconds": seconds,
            "stream": scenario.stream,
            "include_usage": scenario.include_usage,
            "max_tokens": scenario.max_tokens,
        }

    def measure(self, node_url: str, seconds: int) -> None:
        counts = self.account.counts()
        self.requests, self.rejected = counts["requests"], counts["rejected"]
        charges = [charge for charge in counts["charges"] if WARM_UP <= charge["at"] < seconds]
        prompt, output = (sum(charge[part] for charge in charges) for part in ("input", "output"))
        used = {"rpm": len(charges), "tpm": prompt + output, "itpm": prompt, "otpm": output}
        available = (1 - self.scenario.mock.get("other", 0)) * (seconds - WARM_UP) / 60
        self.share = max(used[name] / quota for name, quota in QUOTAS[self.scenario.api].items()) / available
        if self.resource:
            self.grants = provider.grants(node_url, self.resource)

    def meets_target(self, baseline: Case) -> bool:
        allowed = self.scenario.of_baseline * baseline.rejected + self.scenario.of_requests * self.requests
        counted = self.grants == self.requests
        return counted and self.rejected <= allowed and not self.failed and self.share >= self.scenario.min_share


@contextmanager
def process(command: list[str], stdout: int) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, stdout=stdout) as child:
        try:
            yield child
        finally:
            child.terminate()


@contextmanager
def proxy(case: Case) -> Iterator[str]:
    """Runs ``ratequeue proxy`` in front of a case's account, and yields its URL."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    flags = ["--listen", f"127.0.0.1:{port}", "--upstream", case.account.url, "--resource", case.name]
    binary = os.environ.get("RATEQUEUE_BIN", "ratequeue")
    with process([binary, "proxy", *flags, "--provider", case.scenario.api], subprocess.DEVNULL) as child:
        deadline = time.monotonic() + 30
        while not listening(port):
            if child.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError("ratequeue proxy did not start")
            time.sleep(0.1)
        yield f"http://127.0.0.1:{port}"


def listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def start(stack: ExitStack) -> tuple[Node, ratequeue.Client, str]:
    """Starts a node and the mock. Returns the node, a client for it, and the mock's URL."""
    node = Node(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ratequeue-"))))
    node.start()
    stack.callback(node.kill)
    os.environ.update(RATEQUEUE_URL=node.url, NO_PROXY="127.0.0.1", no_proxy="127.0.0.1")
    return node, stack.enter_context(ratequeue.Client(node.url)), stack.enter_context(provider.serving())


def run_workers(stack: ExitStack, commands: list[list[str]], seconds: int) -> dict[str, Any]:
    """Runs worker processes side by side, and returns their results by case."""
    results = {}
    for child in [stack.enter_context(process(command, subprocess.PIPE)) for command in commands]:
        output, _ = child.communicate(timeout=seconds + 600)
        if child.returncode:
            raise RuntimeError(f"a worker exited with {child.returncode}")
        results.update(json.loads(output))
    time.sleep(2)  # The node updates its metrics in the background.
    return results


def run_pools(scenarios: list[Scenario], arguments: argparse.Namespace) -> bool:
    """Prints a table of pools. Returns True if no job failed and each healthy deployment reached its share."""
    seconds = arguments.minutes * 60
    with ExitStack() as stack:
        node, client, mock = start(stack)
        pools, described = [], []
        for number, scenario in enumerate(scenarios):
            cases = []
            for member, outage in enumerate((OUTAGE_AFTER, None, None)):
                name = f"pool-{number}-{member}"
                account = provider.Account(mock, seed=arguments.seed + member, reject_after_s=outage)
                client.resources.put(name, scenario.resource())
                cases.append(Case(scenario, name, account, name))
            members = [case.describe(case.account.url, case.name, seconds) for case in cases]
            described.append({**members[0], "pool": {member["name"]: member["base_url"] for member in members}})
            pools.append(cases)
        results = run_workers(stack, [[*(shlex.split(arguments.worker) or WORKER), json.dumps(described)]], seconds)

        print(
            "| Scenario | Jobs | Failed jobs | 429s of the failing one | 429s of the others | Their shares | Target |"
        )
        print("|---|--:|--:|--:|--:|--:|---|")
        verdicts = []
        for failing, *healthy in pools:
            for case in (failing, *healthy):
                case.measure(node.url, seconds)
            jobs = results[failing.name]
            verdicts.append(not jobs["failed"] and all(case.share >= case.scenario.min_share for case in healthy))
            shares = ", ".join(f"{case.share * 100:.1f} %" for case in healthy)
            cells = [jobs["done"], jobs["failed"], failing.rejected, sum(case.rejected for case in healthy), shares]
            print(
                f"| {failing.scenario.label} | {' | '.join(map(str, cells))} | {'met' if verdicts[-1] else 'missed'} |"
            )
        return all(verdicts)


def run(scenarios: list[Scenario], arguments: argparse.Namespace) -> list[tuple[Case, Case]]:
    """Returns the baseline and the limited case of each scenario."""
    seconds = arguments.minutes * 60
    with ExitStack() as stack:
        node, client, mock = start(stack)
        pairs, baselines, limited = [], [], []
        for number, scenario in enumerate(scenarios):
            name = f"case-{number}"
            settings = {**scenario.mock, "seed": arguments.seed + number}
            baseline = Case(scenario, f"baseline-{number}", provider.Account(mock, **settings), None)
            case = Case(scenario, name, provider.Account(mock, **settings), name)
            client.resources.put(name, scenario.resource())
            pairs.append((baseline, case))
            baselines.append(baseline.describe(baseline.account.url, None, seconds))
            if arguments.client == "proxy":
                limited.append(case.describe(stack.enter_context(proxy(case)), None, seconds))
            else:
                limited.append(case.describe(case.account.url, name, seconds))

        # The baselines have their own process, so that their retries do not delay the limited workers.
        commands = [[*WORKER, json.dumps(baselines)], [*(shlex.split(arguments.worker) or WORKER), json.dumps(limited)]]
        results = run_workers(stack, commands, seconds)
        for case in (case for pair in pairs for case in pair):
            case.failed = results[case.name]["failed"]
            case.measure(node.url, seconds)
        return pairs


def table(pairs: list[tuple[Case, Case]]) -> str:
    lines = [
        "| Scenario | 429s without | 429s with | Failed jobs without | Failed jobs with | Share | Requests | Grants | Target |",
        "|---|--:|--:|--:|--:|--:|--:|--:|---|",
    ]
    for baseline, case in pairs:
        counts = [baseline.rejected, case.rejected, baseline.failed, case.failed]
        cells = [*counts, f"{case.share * 100:.1f} %", case.requests, case.grants]
        verdict = "met" if case.meets_target(baseline) else "missed"
        lines.append(f"| {case.scenario.label} | {' | '.join(map(str, cells))} | {verdict} |")
    return "\n".join(lines)


def chart(pairs: list[tuple[Case, Case]]) -> str:
    """Returns an SVG bar chart of the share of requests that the provider rejected."""
    left, scale, top, row = 280, 400, 62, 38
    series = (("Without RateQueue", "#c2620a"), ("With RateQueue", "#1f6fc5"))
    height = top + row * len(pairs) + 6
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="760" height="{height}" font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        '<text x="12" y="22" font-size="14" font-weight="bold">Requests that the provider rejected with 429</text>',
    ]
    for number, (name, color) in enumerate(series):
        parts.append(f'<rect x="{left + 150 * number}" y="37" width="12" height="12" fill="{color}"/>')
        parts.append(f'<text x="{left + 150 * number + 17}" y="47">{name}</text>')
    for number, pair in enumerate(pairs):
        y = top + row * number
        parts.append(f'<text x="{left - 10}" y="{y + 18}" text-anchor="end">{pair[0].scenario.label}</text>')
        for offset, case, (_, color) in zip((0, 15), pair, series):
            rate = case.rejected / case.requests
            width = max(1, round(rate * scale))
            parts.append(f'<rect x="{left}" y="{y + offset}" width="{width}" height="13" fill="{color}"/>')
            parts.append(f'<text x="{left + width + 5}" y="{y + offset + 11}">{rate * 100:.1f} %</text>')
    return "\n".join([*parts, "</svg>\n"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=int, default=3, choices=range(2, 31), metavar="2..30", help="default: 3")
    parser.add_argument("--only", type=re.compile, default="", metavar="REGEX", help="select scenarios by their label")
    parser.add_argument("--seed", type=int, default=1, help="seed of the mock's output lengths")
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--chart", type=Path, metavar="FILE", help="write an SVG chart")
    what.add_argument("--pool", action="store_true", help="measure a pool of three deployments, of which one fails")
    how = parser.add_mutually_exclusive_group()
    how.add_argument("--client", choices=("wrap", "proxy"), default="wrap", help="how the Python SDKs are limited")
    how.add_argument("--worker", default="", metavar="COMMAND", help="run the limited cases with another program")
    arguments = parser.parse_args()
    scenarios = [
        scenario for scenario in (POOLS if arguments.pool else SCENARIOS) if arguments.only.search(scenario.label)
    ]
    if not scenarios:
        parser.error("--only matches no scenario")
    if arguments.pool and arguments.client == "proxy":
        parser.error("the proxy has one upstream, so it cannot use a pool")
    if arguments.pool:
        return 0 if run_pools(scenarios, arguments) else 1

    pairs = run(scenarios, arguments)
    print(table(pairs))
    if arguments.chart:
        arguments.chart.write_text(chart(pairs))
    return 0 if all(case.meets_target(baseline) for baseline, case in pairs) else 1


if __name__ == "__main__":
    sys.exit(main())
