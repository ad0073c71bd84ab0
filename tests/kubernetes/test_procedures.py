"""Takes one installation, with TLS and API keys, through the procedures of docs/operating/containers.md."""

import json
import re
import textwrap
from pathlib import Path

import pytest
from control_plane import run, wait_for
from pod import ENTRIES

PAGE = Path(__file__).parents[2] / "docs/operating/containers.md"
UPGRADE = "helm upgrade ratequeue deploy/helm/ratequeue --reuse-values"
# `kubectl exec` needs a kubelet, so this function enters the container instead.
KUBECTL = f"""
kubectl() {{
  [ "$1" = exec ] || {{ command kubectl "$@"; return; }}
  local input=true container=ratequeue pod
  while shift; [ "$1" != -- ]; do
    case $1 in -i) input=cat ;; -c) shift; container=$1 ;; *) pod=$1 ;; esac
  done
  $input | sh "{ENTRIES}/$pod/$container" "${{@:2}}"
}}
"""


def manual(text, page=PAGE):
    """Returns the page's only shell block that contains `text`."""
    (block,) = (block for block in re.findall(r"```sh\n(.*?) *```", page.read_text(), re.DOTALL) if text in block)
    return textwrap.dedent(block)


class Installation:
    def __init__(self, machines, directory):
        self.machines, self.directory = machines, directory

    def shell(self, commands):
        return run("bash", "-e", "-o", "pipefail", "-c", KUBECTL + commands, cwd=self.directory)

    def cli(self, arguments):
        return self.shell(f"kubectl exec -i ratequeue-0 -- /ratequeue {arguments} --api-key @/dev/stdin < me.key")

    def pods(self):
        return [pod for _, pod in sorted(self.machines.pods.items())]

    def wait_until_ready(self, count):
        wait_for(lambda: [pod.ready for pod in self.pods()], [True] * count)
        self.shell("kubectl rollout status statefulset/ratequeue")

    def issue_certificates(self, *ids):
        for node in ids:
            self.shell(f"ratequeue cert node --cluster cluster.toml --id {node}")
        block = manual("create secret")
        self.shell(block[block.index("kubectl") :])

    def acquire_on_each_pod(self):
        for pod in self.pods():
            acquire = "/ratequeue acquire api --api-key @/dev/stdin -- /ratequeue --version"
            self.shell(f"kubectl exec -i {pod.name} -- {acquire} < me.key")

    def used(self):
        return json.loads(self.cli("stats api --json"))["api"]["limits"]["rate"]["used"]


@pytest.fixture(scope="module")
def cluster(machines, releases):
    """Three nodes of the previous release, after an upgrade that kept two of them ready."""
    cluster = Installation(machines, releases / "current")
    cluster.shell("""
        kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
        helm install ratequeue ../previous/deploy/helm/ratequeue --set image.tag=previous
        kubectl get configmap ratequeue -o jsonpath='{.data.cluster\\.toml}' > cluster.toml
        ratequeue cert ca --cluster cluster.toml
    """)
    cluster.issue_certificates(1, 2, 3)
    cluster.wait_until_ready(3)
    cluster.shell(manual("key create me").splitlines()[0] + " > me.key")
    cluster.cli("resource create api --rate 100/24h")
    cluster.acquire_on_each_pod()

    machines.fewest_ready = 3
    cluster.shell(f"{UPGRADE} --set image.tag=current --wait")
    cluster.wait_until_ready(3)
    assert [pod.release.name for pod in cluster.pods()] == ["current"] * 3
    assert (machines.fewest_ready, cluster.used()) == (2, 3)
    return cluster


def test_scaling_restarts_no_pod(cluster):
    processes, used = [pod.process for pod in cluster.pods()], cluster.used()

    with pytest.raises(AssertionError, match="UPGRADE FAILED"):
        cluster.shell(f"{UPGRADE} --set replicas=5 --wait --timeout 5s")
    cluster.shell(manual("replicas=5"))
    cluster.issue_certificates(4, 5)
    wait_for(lambda: [pod.live for pod in cluster.pods()], [True] * 5)
    cluster.shell(manual("add-node"))
    cluster.shell(f"{UPGRADE} --wait")
    cluster.wait_until_ready(5)
    assert [pod.process for pod in cluster.pods()[:3]] == processes
    cluster.acquire_on_each_pod()

    # Lowering `replicas` without `remove-node` is a mistake, but the remaining pods keep the quorum.
    assert "WARNING: scaled from 5 to 3" in cluster.shell(f"{UPGRADE} --set replicas=3")
    cluster.wait_until_ready(3)
    cluster.acquire_on_each_pod()
    assert "cluster add-node" in cluster.shell(f"{UPGRADE} --set replicas=5")
    cluster.wait_until_ready(5)

    cluster.shell(manual("remove-node"))
    cluster.shell(f"{UPGRADE} --set replicas=3")
    cluster.wait_until_ready(3)
    cluster.cli("cluster status")
    assert [pod.process for pod in cluster.pods()] == processes
    assert cluster.used() == used + 5 + 3


def test_a_full_stop_keeps_the_usage(cluster):
    page, used = PAGE.with_name("upgrade.md"), cluster.used()
    cluster.shell(manual("--replicas=0", page))
    wait_for(lambda: [pod for pod in cluster.pods() if pod.is_running()], [])
    cluster.shell(re.sub(r"REGISTRY/\S+", "ratequeue:current", manual("--reset-then-reuse-values", page)))
    cluster.wait_until_ready(3)
    assert cluster.used() == used
    cluster.acquire_on_each_pod()


def test_a_restore_returns_to_the_backup(cluster):
    template = "kubectl get statefulset ratequeue -o jsonpath='{.spec.template}'"
    before, used = cluster.shell(template), cluster.used()
    cluster.shell(manual("backup --to"))
    cluster.acquire_on_each_pod()
    assert cluster.used() == used + 3

    cluster.shell(manual("restore.yaml"))
    wait_for(lambda: "Terminating" in cluster.shell("kubectl get pods"), False)
    wait_for(lambda: [pod.is_running() and pod.container["name"] for pod in cluster.pods()], ["restore"] * 3)
    waiting = [pod.process for pod in cluster.pods()]
    restore = manual("restore --from")
    with pytest.raises(AssertionError, match="exited with 78"):
        cluster.shell(restore.replace("monday.rqb", "<(head -c 200 monday.rqb)"))
    for _ in range(2):
        assert cluster.shell(restore).count("Restored node") == 3
    assert [process.poll() for process in waiting] == [None] * 3
    cluster.shell(manual("initContainers"))
    cluster.wait_until_ready(3)

    assert (cluster.shell(template), cluster.used()) == (before, used)
    cluster.acquire_on_each_pod()
    cluster.cli("cluster status")
    cluster.shell(f"{UPGRADE} --wait")
