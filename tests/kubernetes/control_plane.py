"""A real Kubernetes control plane on loopback: etcd, the API server, the scheduler and the controllers."""

import contextlib
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx

Object = dict[str, Any]

# The ports are fixed, because the network namespace is private.
URL = "https://127.0.0.1:6443"
ETCD = "http://127.0.0.1:2379"
CONTROLLERS = "statefulset,serviceaccount,persistentvolume-binder,pvc-protection"
DEADLINE_S = 300


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, input="", capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def wait_for(observe: Callable[[], object], expected: object) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while (found := observe()) != expected:
        assert time.monotonic() < deadline, f"found {found} after {DEADLINE_S} s, expected {expected}"
        time.sleep(0.5)


class Api:
    """A client of the API server. Paths are relative to /api/v1."""

    def __init__(self, token: str) -> None:
        headers = {"Authorization": f"Bearer {token}"}
        self.http = httpx.Client(base_url=f"{URL}/api/v1", headers=headers, verify=False, timeout=60)

    def items(self, path: str) -> dict[str, Object]:
        return {item["metadata"]["name"]: item for item in self.http.get(path).raise_for_status().json()["items"]}

    def create(self, path: str, body: Object) -> None:
        response = self.http.post(path, json=body)
        assert response.is_success, response.text

    def is_ready(self) -> bool:
        with contextlib.suppress(httpx.TransportError):
            return self.http.get(f"{URL}/readyz").is_success
        return False


@contextlib.contextmanager
def running(directory: Path, kubeconfig: Path) -> Iterator[Api]:
    """Runs the control plane, with its data and logs in `directory`."""
    token = secrets.token_hex()
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", directory / "accounts.key")
    for setting in (
        f"set-cluster test --server={URL} --insecure-skip-tls-verify",
        f"set-credentials test --token={token}",
        "set-context test --cluster=test --user=test",
        "use-context test",
    ):
        run("kubectl", "config", f"--kubeconfig={kubeconfig}", *setting.split())

    with contextlib.ExitStack() as stack:

        def start(program: str, flags: str) -> None:
            with (directory / f"{program}.log").open("w") as log:
                process = subprocess.Popen([program, *flags.split()], cwd=directory, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)

        start("etcd", f"--listen-client-urls={ETCD} --advertise-client-urls={ETCD}")
        # TaintNodesByCondition would mark the machines as not ready, because they send no heartbeats.
        start(
            "kube-apiserver",
            f"""--etcd-servers={ETCD} --bind-address=127.0.0.1 --advertise-address=127.0.0.1
            --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24 --cert-dir=.
            --token-auth-file=tokens.csv --service-account-issuer={URL} --service-account-key-file=accounts.key
            --service-account-signing-key-file=accounts.key --disable-admission-plugins=TaintNodesByCondition""",
        )
        api = Api(token)
        stack.enter_context(api.http)
        wait_for(api.is_ready, True)
        common = f"--kubeconfig={kubeconfig} --leader-elect=false --secure-port=0"
        start("kube-scheduler", common)
        start("kube-controller-manager", f"{common} --controllers={CONTROLLERS} --pvclaimbinder-sync-period=2s")
        yield api
