"""Exact tenant caps across regions, with global models. Run with -rP to see its latencies."""

import json
import statistics
import sys

from deployment import deployed

RECIPE = """
cat > caps.yaml <<'END'
x-model: &model
  placement: global
  preset: openai
  price: {input: 2.50, output: 10, cache_read: 2.50}
  budgets: ["tenant:{lane}"]
templates:
  tenants: {match: "tenant:*", spend: 100/month, placement: global}
resources:
  eu/gpt-4o: {<<: *model, rpm: 5000}
  us/gpt-4o: {<<: *model, rpm: 10000}
END
ratequeue resource apply caps.yaml
"""

# Each request costs 2.50, so the cap of 100 pays for 40. Prints the duration of each grant.
WORKER = """
import sys, time, ratequeue

region, tenant, count = sys.argv[1:]
with ratequeue.Client() as client:
    for _ in range(int(count)):
        started = time.monotonic()
        try:
            with client.acquire(f"{region}/gpt-4o", load={"input": 1_000_000}, lane=tenant):
                print(time.monotonic() - started)
        except ratequeue.Rejected as error:
            assert error.budget == f"tenant:{tenant}", error
"""


def test_a_cap_holds_across_regions_and_through_the_loss_of_one(tmp_path):
    with deployed(tmp_path, ["eu", "us", "ap"], round_trip_ms=75) as cluster:

        def grants(region, tenant, count):
            output = cluster.run(region, sys.executable, "-Bc", WORKER, region, tenant, str(count))
            return [float(line) for line in output.split()]

        cluster.start_all()
        cluster.use_key(cluster.cli("cluster init --cluster cluster.toml"))
        assert "warning" not in cluster.run("eu", "sh", "-ec", RECIPE)
        assert "budgets" not in cluster.cli("doctor")
        cluster.cli("cluster transfer-leader --group global --to 1")
        for region in ("eu", "us"):
            durations = grants(region, "acme", 15)
            assert len(durations) == 15
            print(f"median acquire in {region}: {statistics.median(durations) * 1000:.0f} ms")

        cluster.kill(1)
        assert len(grants("us", "acme", 15)) == 10
        assert len(grants("us", "globex", 1)) == 1

        cluster.cli("cluster remove-node --id 1 --shrink --discard-usage", site="us")
        assert not grants("us", "acme", 1)
        warning, rows = cluster.cli("usage --lane acme --by lane --json --allow-partial", site="us").split("\n", 1)
        assert "region eu was removed" in warning
        [usage] = json.loads(rows)
        assert (usage["leases"], usage["spend"]) == (40, 100_000_000)
