"""Definitions and leases from below feature level 10 keep their meaning, and can take on today's."""

import json
import sys
from functools import partial

import level_9
import pytest
import saved_series
from features import until, wait_for_highest_level
from launcher import BINARY, run, serve
from level_9 import BILLING, FILE, file_with_budget
from recorded import extract_archive

cli, apply = partial(level_9.cli, BINARY), partial(level_9.apply, BINARY)


@pytest.fixture
def archive(tmp_path):
    extract_archive(level_9.ARCHIVE, tmp_path)
    return tmp_path


@pytest.fixture
def upgraded(request, archive):
    """A node on one of the recorded data directories. Its log must verify afterwards."""
    with serve(BINARY, archive / request.param) as node:
        wait_for_highest_level(node)
        yield node
    verified = run(BINARY, "verify-log", "--data", archive / request.param)
    assert verified.returncode == 0, verified.stdout + verified.stderr


def on(name):
    return pytest.mark.parametrize("upgraded", [name], indirect=True)


def findings(node, about):
    found = json.loads(run(BINARY, "doctor", "--json", "--url", node.url).stdout)
    return [f"{each['found']} {each['advice']}" for each in found if each["about"] == about]


@on("overrides")
def test_doctor_names_the_overrides_that_lack_budgets_or_prices(upgraded):
    _, tuned = findings(upgraded, "overrides")
    assert "resource m:tuned lacks the budgets and prices" in tuned

    # Another change of an override does not hide what it lacks.
    cli(upgraded, "template create fast --rate 6/1s")
    cli(upgraded, "resource set m:tuned --plan fast --follow limits")
    fixes = [
        f"{command} --follow budgets --follow prices" for command in ("template set nested", "resource set m:tuned")
    ]
    for found, fix in zip(findings(upgraded, "overrides"), fixes, strict=True):
        assert fix in found
        cli(upgraded, fix)
    assert findings(upgraded, "overrides") == []
    assert upgraded.ok("GET", "/v1/resources/m:tuned")["budgets"] == ["tenant:{lane=default}"]


@on("overrides")
def test_a_changed_override_gets_the_budgets_that_its_template_gains(upgraded):
    cli(upgraded, "resource set n:tuned --rate 6/1s")
    cli(upgraded, f"template set n {BILLING}")
    tuned = upgraded.ok("GET", "/v1/resources/n:tuned")
    assert tuned["budgets"] == ["tenant:{lane}"] and tuned["prices"]


@on("file")
def test_a_file_converges_although_its_overrides_cannot_inherit(upgraded):
    def outcomes(text):
        return [line.replace("would be ", "") for line in text.splitlines() if not line.startswith(" ")]

    file = FILE | {"resources": FILE["resources"] | {"t:a": {"rate": "9/1s"}, "m:a": {"concurrency": 1}}}
    before = cli(upgraded, "resource list --json")
    predicted = apply(upgraded, file, "--dry-run")
    assert cli(upgraded, "resource list --json") == before
    assert outcomes(apply(upgraded, file)) == outcomes(predicted)
    apply(upgraded, file, "--check")
    assert upgraded.ok("GET", "/v1/resources/m:b")["follows"] == "m"
    assert "own timeout" in cli(upgraded, "resource get m:b")


@on("fallbacks")
def test_doctor_names_a_default_instance_in_use(upgraded):
    [found] = findings(upgraded, "fallbacks")
    assert "t:default is in use: it pays for the requests that have no lane" in found
    assert "write t:{lane=default}" in found
    cli(upgraded, "resource set r --budget t:{lane}")
    assert findings(upgraded, "fallbacks") == []


@on("fallbacks")
def test_a_file_removes_the_fallback_unless_it_writes_it(upgraded):
    assert "fallback removed" not in apply(upgraded, file_with_budget("u:{lane=default}"), "--dry-run")
    assert apply(upgraded, file_with_budget("u:{lane}"), "--dry-run").count("fallback removed from u:{lane}") == 2


@on("fallbacks")
def test_a_budget_keeps_its_fallback_until_it_is_put_again(upgraded):
    path = "/v1/resources/r"
    # Neither a patch of another setting nor a put of what was read removes the fallback.
    upgraded.ok("PATCH", path, {"usage_days": 3})
    read = upgraded.ok("GET", path)
    assert upgraded.ok("PUT", path, read)["budgets"] == ["t:{lane=default}"]
    upgraded.ok("POST", f"{path}/acquire", {})

    assert upgraded.ok("PUT", path, {"limits": read["limits"], "budgets": ["t:{lane}"]})["budgets"] == ["t:{lane}"]
    status, rejected = upgraded.request("POST", f"{path}/acquire", {})
    assert (status, rejected["code"], rejected["budget"]) == (400, "bad-request", "t:{lane}")
    upgraded.ok("POST", f"{path}/acquire", {"lane": "default"})
    assert upgraded.ok("GET", "/v1/resources/t:default/usage")["limits"]["rate"]["used"] == 3


@pytest.mark.skipif(sys.platform != "linux", reason="moves the node's clock with LD_PRELOAD")
def test_a_lease_is_itemized_by_its_release(archive):
    facts = json.loads((archive / "facts.json").read_text())
    with serve(BINARY, archive / "bills", env=saved_series.clock_at(archive, facts["recorded_at"])) as node:

        def row(lane):
            path = f"/v1/usage?from=2020-01-01&lane={lane}"
            until(lambda: node.ok("GET", path)["items"])
            [found] = node.ok("GET", path)["items"]
            return [found.get(field) for field in ("leases", "spend", "estimated_spend", "billed")]

        wait_for_highest_level(node)
        assert row("expired") == [1, 1500, 1500, None]
        report = {"billed": {"output": 5}, "estimated_part": {"output": 4}}
        for lane, status in (("held", 200), ("expired", 410)):
            assert node.request("POST", f"/v1/leases/{facts['leases'][lane]}/release", report)[0] == status
            assert row(lane) == [1, 1050, 40, {"one": 1, "output": 1}]
            assert node.ok("GET", f"/v1/resources/tenant:{lane}/usage")["limits"]["cap"]["used"] == 1050
    verified = run(BINARY, "verify-log", "--data", archive / "bills")
    assert verified.returncode == 0, verified.stdout + verified.stderr
