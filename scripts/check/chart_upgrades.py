"""Checks that the Helm chart upgrades an installation of the previous release. deploy.py runs it."""

from __future__ import annotations

import contextlib
import json
import shutil
import tempfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import helm_python as helm
import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/ratequeue"
RELEASES = ROOT / "tests/compat/releases"

Object = dict[str, Any]

# The constraint over machines of a new installation, of one without minDomains, and of oneNodePerMachine=false.
EXCLUSIVE: Object = {"whenUnsatisfiable": "DoNotSchedule", "nodeTaintsPolicy": "Honor", "minDomains": 5}
EVEN: Object = {"whenUnsatisfiable": "DoNotSchedule", "nodeTaintsPolicy": "Honor"}
PREFERRED: Object = {"whenUnsatisfiable": "ScheduleAnyway"}


def problems() -> Iterator[str]:
    for name, found, expected in (*reused_values(), *installed_constraints()):
        if found != expected:
            yield f"helm upgrade, {name}: found {found}, expected {expected}"


def reused_values() -> Iterator[tuple[str, Any, Any]]:
    """`--reuse-values` renders today's templates with the values.yaml of the installed release."""
    same = {"image": "ratequeue:new", "oneNodePerMachine": True}
    with helm.Chart.load(CHART) as chart:
        new = stateful_set(chart.render(same, name="rq", namespace="default"))
        bare = stateful_set(chart.render({"podSecurityContext": None}, name="rq", namespace="default"))
    yield "a context that null removes", pod(bare)["securityContext"], {}
    [file] = RELEASES.glob("*.values.yaml")
    yield f"the defaults of {file.name}", reuse(file.read_text(), same), new
    try:
        outcome = str(reuse("{replicas: 3, certs: ratequeue-certs, storage: {size: 1Gi}}", same))
    except helm.HelmError as error:
        outcome = str(error)
    yield "advice for values without the defaults", "--reset-then-reuse-values" in outcome, True


def reuse(defaults: str, values: Object) -> Object:
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(CHART, directory, dirs_exist_ok=True)
        Path(directory, "values.yaml").write_text(defaults)
        with helm.Chart.load(directory) as chart:
            return stateful_set(chart.render(values, name="rq", namespace="default"))


def installed_constraints() -> Iterator[tuple[str, Any, Any]]:
    """An upgrade keeps the installed constraint, unless oneNodePerMachine is set."""
    cases: list[tuple[Object | None, Object, Object]] = [
        (None, {}, EXCLUSIVE),
        (EXCLUSIVE, {}, EXCLUSIVE),
        (EXCLUSIVE | {"minDomains": 3}, {}, EXCLUSIVE),
        (EVEN, {}, EVEN),
        (None, {"oneNodePerMachine": None}, EXCLUSIVE),
        (PREFERRED, {}, PREFERRED),
        (EVEN, {"oneNodePerMachine": True}, EXCLUSIVE),
        (EXCLUSIVE, {"oneNodePerMachine": False}, PREFERRED),
    ]
    for installed, values, expected in cases:
        with api_server(installed) as config, helm.Chart.load(CHART) as chart:
            found = stateful_set(config.render(chart, values, name="rq", namespace="default"))
        yield f"{values} over {installed}", constraint(found), expected


@contextlib.contextmanager
def api_server(installed: Object | None) -> Iterator[helm.Config]:
    """Serves the two Kubernetes routes that `lookup` reads: discovery, and the StatefulSet."""
    kind = {"name": "statefulsets", "kind": "StatefulSet", "namespaced": True, "verbs": ["get"]}
    routes: dict[str, Object] = {
        "/apis/apps/v1": {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "apps/v1", "resources": [kind]}
    }
    if installed is not None:
        constraints = [
            {"topologyKey": "kubernetes.io/hostname", "maxSkew": 1, **installed},
            {"topologyKey": "topology.kubernetes.io/zone", "maxSkew": 1, **PREFERRED},
        ]
        routes["/apis/apps/v1/namespaces/default/statefulsets/rq"] = {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "spec": {"template": {"spec": {"topologySpreadConstraints": constraints}}},
        }
    missing = {"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = routes.get(self.path.partition("?")[0])
            self.send_response(200 if body else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(body or missing).encode())

        def log_message(self, format: str, *args: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "current-context": "test",
        }
        try:
            with helm.Config(kubeconfig_content=json.dumps(kubeconfig), storage_driver="memory") as config:
                yield config
        finally:
            server.shutdown()


def stateful_set(files: dict[str, str]) -> Object:
    found: Object = yaml.safe_load(files["ratequeue/templates/statefulset.yaml"])
    return found


def pod(nodes: Object) -> Object:
    found: Object = nodes["spec"]["template"]["spec"]
    return found


def constraint(nodes: Object) -> Object:
    return {key: value for key, value in pod(nodes)["topologySpreadConstraints"][0].items() if key in EXCLUSIVE}
