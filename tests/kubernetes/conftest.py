import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import control_plane
import pod
import pytest
from machines import Machines


@pytest.fixture(scope="session")
def releases():
    """A directory with `previous` and `current`, each with that version's binary and deploy/."""
    assert "RELEASES" in os.environ, "these tests need the namespaces of tests/kubernetes/run.sh"
    return Path(os.environ["RELEASES"])


@pytest.fixture(scope="session")
def machines(releases, tmp_path_factory):
    directory = tmp_path_factory.mktemp("kubernetes")
    print(f"The logs of the control plane and the pods are in {directory}")
    pod.create_network()
    with control_plane.running(directory, releases / ".kube/config") as api, ThreadPoolExecutor() as threads:
        machines = Machines(api, directory, releases)
        serving = threads.submit(machines.serve)
        yield machines
        machines.stopping.set()
        serving.result()
