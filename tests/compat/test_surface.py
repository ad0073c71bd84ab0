"""The routes, fields, flags and metrics of the previous release are still offered."""

import json
import time

import features
import pytest
import state
import surface
from launcher import BINARY, ROOT, run, serve

# This is the highest level that the binary knows. Any other exception needs an upgrade step in the changelog.
CHANGED_DEFAULTS = ("--feature-level-max default",)


@pytest.fixture
def document():
    return json.loads(run(BINARY, "openapi").stdout)


def missing(released, current):
    return sorted(set(released) - set(current))


def test_the_api_is_still_offered(release, document):
    assert missing(surface.api(release.read("openapi.json")), surface.api(document)) == []


def test_no_request_needs_more_than_before(release, document):
    current = surface.required_inputs(document)
    for operation, required in surface.required_inputs(release.read("openapi.json")).items():
        assert current[operation] <= required, operation


def test_the_cli_is_still_offered(release):
    released = [fact for fact in release.facts["cli"] if not any(changed in fact for changed in CHANGED_DEFAULTS)]
    assert missing(released, surface.cli(BINARY)) == []


def test_the_metrics_are_still_exported(release, tmp_path):
    documented = surface.documented_metrics((ROOT / "docs/reference/metrics.md").read_text())
    assert missing(release.facts["documented_metrics"], documented) == []

    with serve(BINARY, tmp_path, "dev", "--checkpoint-interval", "1s") as node:
        state.populate(node)
        features.populate(BINARY, node, "log")
        # Some metrics appear with the first checkpoint or the next sample.
        deadline = time.monotonic() + 30
        while absent := missing(release.facts["metrics"], surface.metrics(node.ok("GET", "/metrics"))):
            assert time.monotonic() < deadline, absent
            time.sleep(0.1)


def test_a_removed_route_or_field_is_noticed(release, document):
    del document["paths"]["/v1/leases/{id}/extend"]
    del document["components"]["schemas"]["Lease"]["properties"]["fencing_token"]
    found = missing(surface.api(release.read("openapi.json")), surface.api(document))
    assert "POST /v1/leases/{id}/extend" in found
    assert "POST /v1/resources/{name}/acquire 200 body.fencing_token is integer" in found


def test_a_removed_flag_is_noticed(release, tmp_path):
    renamed = tmp_path / "ratequeue"
    renamed.write_text(f"#!/bin/sh\n'{BINARY}' \"$@\" | sed s/--base-path/--prefix/\n")
    renamed.chmod(0o755)
    released = [fact for fact in release.facts["cli"] if fact.startswith("ratequeue dev")]
    assert "ratequeue dev --base-path" in missing(released, surface.cli(renamed, "dev"))
