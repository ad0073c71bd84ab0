"""A backlog in one region overflows into another that is 120 ms away. Run with -rP to see the figures."""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import net
import pytest
from deployment import deployed, wait_until
from launcher import ROOT

JOBS = 200
REFILL_S = 2
MODEL = {
    "limits": {"rpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 300, "window_ms": 60_000, "cost": "one"}},
    "prices": {"input": 2_500_000, "output": 10_000_000, "cache_read": 2_500_000},
    "budgets": ["tenant:{lane}"],
    "usage_days": 35,
}


@contextmanager
def two_regions(directory, kind, us_quota=300):
    """Yields a function that plays a backlog in Europe, and one that checks its bill."""
    with deployed(directory, ["eu", "us"], round_trip_ms=120) as cluster:
        cluster.start_all()
        cluster.use_key(cluster.cli("cluster init --cluster cluster.toml"))
        templates = {
            "tenants": {"match": "tenant:*", "spend": "100/month", "placement": "global", "regional_copies": True}
        }
        for region, quota in (("eu", 300), ("us", us_quota)):
            limits = {"rpm": {**MODEL["limits"]["rpm"], "quota": quota, "burst": 10}}
            templates[region] = {**MODEL, "limits": limits, "match": f"{region}/*", "placement": region}
        (directory / "regions.json").write_text(json.dumps({"templates": templates}))
        cluster.cli("resource apply regions.json")
        _, key = cluster.call(
            1, "POST", "/v1/keys", {"name": "worker", "scopes": [{"action": "acquire", "resources": ["*"]}]}
        )
        # The SDK does not start with an empty CA store.
        cluster.environment |= {"RATEQUEUE_API_KEY": key["key"], "SSL_CERT_FILE": str(cluster.ca)}
        cluster.environment["PYTHONPATH"] += f":{ROOT / 'tests/testnet'}"
        command = [sys.executable, "-B", str(Path(__file__).with_name("backlog_worker.py")), kind]

        def play(lane, regions, jobs=JOBS):
            time.sleep(REFILL_S)
            print(json.dumps({"lane": lane, "regions": regions, "jobs": jobs}), file=worker.stdin, flush=True)
            figures = json.loads(worker.stdout.readline())
            print(kind, lane, figures)
            assert (sum(figures["requests"].values()), figures["rejected"]) == (jobs, 0)
            bills[lane] = figures
            return figures

        def is_billed(lane):
            rows = cluster.call(1, "GET", f"/v1/usage?lane={lane}")[1].get("items", [])
            budget = cluster.call(1, "GET", f"/v1/resources/tenant:{lane}/usage")[1].get("limits", {})
            leases = {
                region: sum(row["leases"] for row in rows if row["resource"][:2] == region) for region in ("eu", "us")
            }
            return (
                leases == {"us": 0, **bills[lane]["requests"]}
                and not any(row.get("estimated") for row in rows)
                and [sum(row["spend"] for row in rows), *(limit["used"] for limit in budget.values())]
                == [bills[lane]["cost"]] * 2
            )

        bills = {}
        with cluster.popen("eu", *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
            play("warm-up", ["eu"], jobs=1)
            yield play
            for lane in bills:
                wait_until(lambda lane=lane: is_billed(lane))


@pytest.mark.parametrize("kind", ["blocking", "asyncio", "typescript"])
def test_a_backlog_uses_both_regions(kind, tmp_path):
    if kind == "typescript":
        subprocess.run([ROOT / "sdk/typescript/check.sh", "build"], check=True)
    with two_regions(tmp_path, kind) as play:
        alone, both = play("alone", ["eu"]), play("both", ["eu", "us"])
        assert both["seconds"] <= 0.75 * alone["seconds"]

        tag = f"op{os.getpid()}"
        net.cut(tag, [2])
        cut = play("cut", ["eu", "us"])
        net.heal(tag)
        assert cut["requests"]["us"] == 0
        assert cut["seconds"] <= 1.25 * alone["seconds"]


def test_a_slow_region_does_not_hold_up_a_backlog(tmp_path):
    with two_regions(tmp_path, "asyncio", us_quota=30) as play:
        alone, both = play("alone", ["eu"]), play("both", ["eu", "us"])
        assert both["requests"]["us"] >= 20
        assert both["seconds"] <= 1.1 * alone["seconds"]
