"""Five machines with local volumes: a stand-in for the kubelets and for a volume provisioner.

The pods of the namespace `default` run real nodes. Pods of other namespaces are only scheduled.
"""

import base64
import threading
from pathlib import Path

from control_plane import URL, Api, Object
from pod import Pod

COUNT = 5
HOSTNAME = "kubernetes.io/hostname"
CLASSES = f"{URL}/apis/storage.k8s.io/v1/storageclasses"


class Machines:
    def __init__(self, api: Api, directory: Path, releases: Path) -> None:
        self.api, self.directory, self.releases = api, directory, releases
        self.pods: dict[str, Pod] = {}
        # The lowest number of ready pods since a test last set this.
        self.fewest_ready = 0
        self.stopping = threading.Event()
        for number in range(COUNT):
            name = f"machine-{number}"
            metadata = {"name": name, "labels": {HOSTNAME: name, "number": str(number)}}
            capacity = {"cpu": "100", "memory": "1Ti", "pods": "200"}
            api.create("nodes", {"metadata": metadata, "status": {"capacity": capacity}})
        metadata = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        api.create(CLASSES, {"metadata": metadata, "provisioner": "test", "volumeBindingMode": "WaitForFirstConsumer"})

    def serve(self) -> None:
        while not self.stopping.wait(0.5):
            self.provision_volumes()
            self.sync_pods()

    def provision_volumes(self) -> None:
        """Creates a volume for each new claim, on the machine that the scheduler has selected."""
        for claim in self.api.http.get("persistentvolumeclaims").raise_for_status().json()["items"]:
            metadata = claim["metadata"]
            machine = metadata.get("annotations", {}).get("volume.kubernetes.io/selected-node")
            path = self.directory / metadata["uid"]
            if not machine or path.exists():
                continue
            path.mkdir()
            term = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [machine]}]}
            spec = {
                "storageClassName": "local",
                "accessModes": claim["spec"]["accessModes"],
                "capacity": claim["spec"]["resources"]["requests"],
                "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            }
            self.api.create("persistentvolumes", {"metadata": {"name": path.name}, "spec": spec})

    def sync_pods(self) -> None:
        manifests = self.api.items("namespaces/default/pods")
        volumes = self.project("configmaps") | self.project("secrets")
        for name, claim in self.api.items("namespaces/default/persistentvolumeclaims").items():
            volumes[name] = self.directory / claim["metadata"]["uid"]
        for name, manifest in manifests.items():
            if "deletionTimestamp" in manifest["metadata"]:
                self.delete(name, manifest)
            elif "nodeName" in manifest["spec"]:
                if name not in self.pods:
                    self.pods[name] = Pod(manifest, self.directory, self.releases)
                self.pods[name].sync(volumes)
                self.report(name, manifest)
        self.fewest_ready = min(self.fewest_ready, sum(pod.ready for pod in self.pods.values()))

    def project(self, kind: str) -> dict[str, Path]:
        """Writes each ConfigMap or Secret to a directory, in which running pods see changes."""
        directories = {}
        for name, item in self.api.items(f"namespaces/default/{kind}?labelSelector=owner!=helm").items():
            directory = directories[name] = self.directory / item["metadata"]["uid"]
            directory.mkdir(exist_ok=True)
            for key, value in item["data"].items():
                content = base64.b64decode(value) if kind == "secrets" else value.encode()
                file, pending = directory / key, self.directory / "pending"
                if not file.exists() or file.read_bytes() != content:
                    pending.write_bytes(content)
                    pending.chmod(0o440)
                    pending.replace(file)
        return directories

    def report(self, name: str, manifest: Object) -> None:
        status = self.pods[name].status()
        if any(manifest["status"].get(key) != value for key, value in status.items()):
            response = self.api.http.put(f"namespaces/default/pods/{name}/status", json=manifest | {"status": status})
            # After a conflict, the next round tries again.
            assert response.status_code in (200, 409), response.text

    def delete(self, name: str, manifest: Object) -> None:
        metadata = manifest["metadata"]
        if name in self.pods and not self.pods[name].stop(metadata["deletionGracePeriodSeconds"]):
            return
        self.pods.pop(name, None)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
        response = self.api.http.request("DELETE", f"namespaces/default/pods/{name}", json=options)
        assert response.status_code in (200, 404, 409), response.text
