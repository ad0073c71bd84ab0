"""The real scheduler places the pods of the current chart wherever it placed those of the previous release."""

import json
import uuid
from collections import Counter

import pytest
from control_plane import run, wait_for

OWN_SPREAD = [{"topologyKey": "kubernetes.io/hostname", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"}]


def placement(pods):
    """Returns the number of pods on each machine in use, and the number that the scheduler has rejected."""
    placed = Counter(pod["spec"]["nodeName"] for pod in pods.values() if "nodeName" in pod["spec"])
    reasons = [condition.get("reason") for pod in pods.values() for condition in pod["status"].get("conditions", [])]
    return sorted(placed.values()), reasons.count("Unschedulable")


@pytest.mark.parametrize(
    ("available", "values", "placed"),
    [
        (3, {}, [1, 1, 1]),
        (4, {"oneNodePerMachine": True}, [1, 1, 1]),
        (2, {}, [1, 1]),
        (5, {"replicas": 5}, [1, 1, 1, 1, 1]),
        (4, {"replicas": 5}, [1, 1, 1, 1]),
        (1, {"oneNodePerMachine": False}, [3]),
        (1, {"oneNodePerMachine": None}, [3]),
        (1, {"topologySpreadConstraints": OWN_SPREAD}, [3]),
    ],
)
def test_an_upgrade_keeps_the_placement(machines, releases, tmp_path, available, values, placed):
    namespace = f"test-{uuid.uuid4().hex}"
    pods = f"namespaces/{namespace}/pods"
    term = {"matchExpressions": [{"key": "number", "operator": "Lt", "values": [str(available)]}]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
    file = tmp_path / "values.json"
    file.write_text(json.dumps(values | {"affinity": affinity}))
    expected = (placed, values.get("replicas", 3) - sum(placed))

    # With OnDelete, the controller replaces no pod before the test deletes it.
    flags = ["--namespace", namespace, "--values", file, "--set", "updateStrategy.type=OnDelete"]
    run("helm", "install", "rq", releases / "previous/deploy/helm/ratequeue", "--create-namespace", *flags)
    wait_for(lambda: placement(machines.api.items(pods)), expected)

    run("helm", "upgrade", "rq", releases / "current/deploy/helm/ratequeue", "--set", "podLabels.chart=new", *flags)
    run("kubectl", "wait", "-n", namespace, "statefulset/rq", "--for=jsonpath={.status.observedGeneration}=2")
    # Unscheduled pods go first. If one is deleted while it is being bound, its replacement inherits the error.
    for fields in ("spec.nodeName=", ""):
        options = {"labelSelector": "!chart", "fieldSelector": fields, "gracePeriodSeconds": 0}
        machines.api.http.delete(pods, params=options).raise_for_status()
    wait_for(lambda: placement(machines.api.items(f"{pods}?labelSelector=chart=new")), expected)
