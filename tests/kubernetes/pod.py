"""Runs a pod without a container engine: with its own address, host name and user, in a read-only root.

The image's tag names a release's directory, whose binary uses the libraries of this machine. Only a pod's first
container runs, and only its readiness probe. Addresses never change, and /etc/hosts replaces DNS.
"""

import shlex
import subprocess
import time
from pathlib import Path

import httpx
from control_plane import Object, run

ADDRESSES = {f"ratequeue-{ordinal}": f"10.244.0.{10 + ordinal}" for ordinal in range(5)}
# Has a script POD/CONTAINER for each container, which runs a command as `kubectl exec` would.
ENTRIES = Path("/run/containers")
PROBES = httpx.Client(verify=False, headers={"Connection": "close"})
RESTART_DELAY_S = 2


def create_network() -> None:
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    commands = ["link set lo up", "link add pods up type bridge", "address add 10.244.0.1/24 dev pods"]
    for name, address in ADDRESSES.items():
        commands += [
            f"netns add {name}",
            f"link add {name} up master pods type veth peer name eth0 netns {name}",
            f"-n {name} address add {address}/24 dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} link set lo up",
        ]
    for command in commands:
        run("ip", *command.split())
    hosts = "".join(f"{address} {name}.ratequeue.default.svc\n" for name, address in ADDRESSES.items())
    Path("/run/hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
    Path("/run/root").mkdir()


def timestamp() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def source_name(volume: Object) -> str:
    source = volume.get("configMap") or volume.get("secret") or volume["persistentVolumeClaim"]
    return str(source.get("name") or source.get("secretName") or source["claimName"])


class Pod:
    def __init__(self, manifest: Object, logs: Path, releases: Path) -> None:
        self.name, self.spec = manifest["metadata"]["name"], manifest["spec"]
        self.container = self.spec.get("initContainers", self.spec["containers"])[0]
        self.release = releases / self.container["image"].partition(":")[2]
        self.log = logs / f"{self.name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.started_at = self.probed_at = 0.0
        self.terminated_at: float | None = None
        self.live = self.ready = False
        self.ready_changed_at = timestamp()
        self.failed_probes = 0

    def sync(self, volumes: dict[str, Path]) -> None:
        """Starts or restarts the container once its volumes exist, and probes it."""
        sources = {volume["name"]: source_name(volume) for volume in self.spec["volumes"]}
        due = not self.is_running() and time.monotonic() > self.started_at + RESTART_DELAY_S
        if due and all(source in volumes for source in sources.values()):
            self.start({name: volumes[source] for name, source in sources.items()})
        probe = self.container.get("readinessProbe")
        if probe and time.monotonic() > self.probed_at + probe["periodSeconds"]:
            self.probed_at = time.monotonic()
            self.probe(probe)

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self, volumes: dict[str, Path]) -> None:
        entry = ENTRIES / self.name / self.container["name"]
        entry.parent.mkdir(parents=True, exist_ok=True)
        script = shlex.quote(self.script(volumes))
        entry.write_text(f'exec ip netns exec {self.name} unshare --mount --uts sh -ec {script} sh "$@"')
        with self.log.open("a") as log:
            stdin = subprocess.PIPE if self.container.get("stdin") else subprocess.DEVNULL
            command = ["sh", entry, "/ratequeue", *self.container["args"]]
            self.process = subprocess.Popen(command, stdin=stdin, stdout=log, stderr=log)
        self.started_at = time.monotonic()

    def script(self, volumes: dict[str, Path]) -> str:
        """Returns shell commands that set up the container, and then run their arguments in it."""
        user = "{runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        mounts = [(path, path, "ro") for path in ("/lib", "/lib64", "/proc", "/dev") if Path(path).exists()]
        lines = [f"hostname {self.spec['hostname']}", "mount -t tmpfs tmpfs /run/root", "cd /run/root"]
        for mount in self.container["volumeMounts"]:
            source = volumes[mount["name"]]
            mounts.append((str(source), mount["mountPath"], "ro" if mount.get("readOnly") else "rw"))
            lines.append(f"chown {'-R' if mount.get('readOnly') else ''} {user} {source}")
        lines += [f"mount -o bind,X-mount.mkdir,{mode} {source} .{target}" for source, target, mode in mounts]
        variables = shlex.join(f"{variable['name']}={variable['value']}" for variable in self.container["env"])
        lines += [
            "cp /run/hosts etc/hosts",
            "cp --parents /etc/ssl/certs/ca-certificates.crt .",
            f"touch ratequeue; mount --bind {self.release}/ratequeue ratequeue",
            "mount -o remount,ro /run/root",
            # runc does this too, so that the container's user can open /dev/stdin.
            f"if [ -p /dev/stdin ]; then chown {user} /dev/stdin; fi",
            f"image=$(sed -n 's/^ENV //p' {self.release}/deploy/Containerfile)",
            f'exec env -i $image {variables} "$(command -v chroot)" --userspec={user} --groups= . "$@"',
        ]
        return "\n".join(lines)

    def probe(self, probe: Object) -> None:
        request = probe["httpGet"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"])
        url = f"{request['scheme']}://{ADDRESSES[self.name]}:{port}{request['path']}"
        try:
            self.live, passed = True, PROBES.get(url, timeout=probe["timeoutSeconds"]).is_success
        except httpx.TransportError:
            self.live = passed = False
        self.failed_probes = 0 if passed else self.failed_probes + 1
        ready = passed or (self.ready and self.failed_probes < probe["failureThreshold"])
        if ready != self.ready:
            self.ready, self.ready_changed_at = ready, timestamp()

    def status(self) -> Object:
        times = {"lastProbeTime": None, "lastTransitionTime": self.ready_changed_at}
        phase = "Running" if self.process and "initContainers" not in self.spec else "Pending"
        return {"phase": phase, "conditions": [{"type": "Ready", "status": str(self.ready), **times}]}

    def stop(self, grace_s: int) -> bool:
        """Sends SIGTERM on the first call, and SIGKILL after the grace period. Returns True once it has exited."""
        self.ready = False
        if self.process is None or not self.is_running():
            return True
        if self.terminated_at is None:
            self.terminated_at = time.monotonic()
            self.process.terminate()
        elif time.monotonic() > self.terminated_at + grace_s:
            self.process.kill()
        return False
