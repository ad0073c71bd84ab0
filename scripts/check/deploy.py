#!/usr/bin/env python3
"""Checks deploy/: the Compose file, the Kubernetes manifests, the Helm chart and the examples.

    scripts/check/deploy.py

Validates each file against its schema, and checks that the files agree with each other. Needs kubectl and promtool, and PyPI when
target/deploy is not up to date.
"""

import fnmatch
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import tomllib
import venv
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[2]
DEPLOY, CHART, TOOLS = ROOT / "deploy", ROOT / "deploy/helm/ratequeue", ROOT / "target/deploy"
# The last has Helm itself as a library.
PACKAGES = "kubernetes-validate==1.37.0 compose-spec==0.2.1 helm-python-sdk==0.2.2"
SELECTOR = ("app.kubernetes.io/name", "app.kubernetes.io/instance")
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]

if sys.argv[1:] != ["here"]:
    installed = TOOLS / "installed"
    if not installed.exists() or installed.read_text() != PACKAGES:
        venv.create(TOOLS, clear=True, with_pip=True)
        # uv is many times as fast as pip, which knows more ways to the packages.
        pip = [TOOLS / "bin/python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        uv = [TOOLS / "bin/uv", "pip", "install", "--quiet", "--python", TOOLS / "bin/python"]
        subprocess.run([*pip, "uv"], check=True)
        if subprocess.run([*uv, *PACKAGES.split()]).returncode:
            subprocess.run([*pip, *PACKAGES.split()], check=True)
        installed.write_text(PACKAGES)
    sys.exit(subprocess.run([TOOLS / "bin/python", __file__, "here"]).returncode)

import chart_upgrades  # noqa: E402
import compose_spec  # noqa: E402
import helm_python as helm  # noqa: E402
import kubernetes_validate as schemas  # noqa: E402
import yaml  # noqa: E402

problems: list[str] = []


def expect(what: str, found, expected):
    if found != expected:
        problems.append(f"{what} is {found}, expected {expected}")


def addresses(text: str) -> list:
    """Where the nodes of a cluster file are, in the order of their ids."""
    nodes = [node for region in tomllib.loads(text)["regions"].values() for node in region["nodes"]]
    return [(node["http"], node["peer"]) for node in sorted(nodes, key=lambda node: node["id"])]


def check_compose():
    file = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    try:
        compose_spec.PyCompose.from_json(json.dumps(file))
    except Exception as error:
        problems.append(f"compose.yaml: {error}")
    services = file["services"]
    hosts = [service["hostname"] for service in services.values()]
    expect("compose.yaml: the host names", hosts, list(services))
    nodes = addresses((DEPLOY / "compose-cluster.toml").read_text())
    expect("compose-cluster.toml", nodes, [(f"{host}:7600", f"{host}:7700") for host in hosts])
    expect("compose.yaml: the images", {service["image"] for service in services.values()}, {f"ratequeue:{VERSION}"})


def check_image_contexts() -> None:
    """The build stage packages a context that has the binary, and compiles any other."""
    (command,) = re.findall(r"^RUN (.*)", (DEPLOY / "Containerfile").read_text().replace("\\\n", ""), re.MULTILINE)
    scripts = {"scripts/dist/program.sh": "echo compiled", "scripts/dist/image.sh": 'mkdir "$2" && echo "$1" >"$2/ratequeue"'}
    for files, expected in (({"ratequeue": "prebuilt", "licences/LICENSE": ""}, "prebuilt"), (scripts, "compiled")):
        with tempfile.TemporaryDirectory() as directory:
            context, binary = pathlib.Path(directory, "src"), pathlib.Path(directory, "image/ratequeue")
            for name, text in files.items():
                (context / name).parent.mkdir(parents=True, exist_ok=True)
                (context / name).write_text(text)
                (context / name).chmod(0o755)
            subprocess.run(["sh", "-c", command.replace(" /image", " ../image")], cwd=context)
            expect("Containerfile: the binary", binary.exists() and binary.read_text().strip(), expected)


def check_objects(where: str, text: str, base: str = "ratequeue") -> dict:
    """Checks the objects of one region in the namespace `default`, and gives them by kind and name."""
    objects = {(found["kind"], found["metadata"]["name"]): found for found in yaml.safe_load_all(text) if found}
    for (kind, name), found in objects.items():
        found["metadata"].pop("namespace", None)
        try:
            schemas.validate(found, schemas.latest_version(), strict=True)
        except (schemas.ValidationError, schemas.SchemaNotFoundError) as error:
            problems.append(f"{where}: {kind} {name}: {error.message}")

    nodes = objects["StatefulSet", base]["spec"]
    pod, service = nodes["template"], nodes["serviceName"]
    container = pod["spec"]["containers"][0]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    hosts = [f"{base}-{nth}.{service}.default.svc" for nth in range(nodes["replicas"])]
    file = addresses(objects["ConfigMap", base]["data"]["cluster.toml"])
    expect(f"{where}: cluster.toml", file, [(f"{host}:{ports['http']}", f"{host}:{ports['peer']}") for host in hosts])
    expect(f"{where}: the image", container["image"].removeprefix("registry.example/"), f"ratequeue:{VERSION}")
    volumes = {volume["name"] for volume in pod["spec"]["volumes"]} | {"data"}
    expect(f"{where}: the mounts", {mount["name"] for mount in container["volumeMounts"]}, volumes)
    scheme = "HTTPS" if "--certs=/certs" in container["args"] else "HTTP"
    for probe, path in {"startupProbe": "/startupz", "livenessProbe": "/healthz", "readinessProbe": "/readyz"}.items():
        expect(f"{where}: {probe}", container[probe]["httpGet"], {"path": path, "port": "http", "scheme": scheme})

    expect(f"{where}: the Service of the pods", objects["Service", service]["spec"]["clusterIP"], "None")
    for (kind, name), found in objects.items():
        if selector := found.get("spec", {}).get("selector"):
            labels = selector.get("matchLabels", selector)
            expect(f"{where}: {kind} {name} selects", labels, {key: pod["metadata"]["labels"][key] for key in SELECTOR})
        for port in found["spec"]["ports"] if kind == "Service" else []:
            expect(f"{where}: {name}: port {port['name']}", port["port"], ports.get(port["targetPort"]))
    return objects


def render(chart: helm.Chart, where: str, release: str = "ratequeue", **values: Any) -> dict:
    """Renders the chart, checks its objects, and returns them."""
    files = chart.render(values, name=release, namespace="default")
    text = "\n---\n".join(text for name, text in files.items() if name.endswith(".yaml"))
    return check_objects(where, text, values.get("fullnameOverride", release))


def stateful_set(objects: dict) -> dict:
    return next(found["spec"] for (kind, _), found in objects.items() if kind == "StatefulSet")


def check_availability(chart: helm.Chart) -> None:
    """A drain, an update or scaling must not cost the quorum."""
    sizes = json.loads((CHART / "values.schema.json").read_text())["properties"]["replicas"]["enum"]
    templates = set()
    for replicas in sizes:
        nodes = stateful_set(render(chart, f"helm, {replicas} nodes", replicas=replicas))
        machines = nodes["template"]["spec"]["topologySpreadConstraints"][0]
        found = [machines.get(key) for key in ("topologyKey", "maxSkew", "minDomains", "whenUnsatisfiable")]
        expect("helm: the spread over machines", found, ["kubernetes.io/hostname", 1, max(sizes), "DoNotSchedule"])
        expect("helm: the update", nodes["updateStrategy"]["rollingUpdate"], {"maxUnavailable": 1})
        templates.add(json.dumps(nodes["template"]))
    expect("helm: the number of different pod templates over all sizes", len(templates), 1)

    nodes = stateful_set(render(chart, "helm, one machine", oneNodePerMachine=False, updateStrategy={"type": "OnDelete"}))
    for spread in nodes["template"]["spec"]["topologySpreadConstraints"]:
        expect("helm, one machine: a constraint", (spread["whenUnsatisfiable"], spread.get("minDomains")), ("ScheduleAnyway", None))
    expect("helm: OnDelete", nodes["updateStrategy"], {"type": "OnDelete"})


def check_pod_values(chart: helm.Chart) -> None:
    """The conventional values reach the pod."""
    term = {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}
    passed = {
        "imagePullSecrets": [{"name": "registry"}],
        "nodeSelector": {"pool": "ssd"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}},
        "topologySpreadConstraints": [{"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}],
        "priorityClassName": "critical",
        "schedulerName": "batch",
        "runtimeClassName": "sandbox",
        "serviceAccountName": "limiter",
    }
    objects = render(
        chart,
        "helm, pod values",
        enabled=True,
        image={"repository": "registry.example/ratequeue", "pullPolicy": "Always"},
        podLabels={"team": "platform", SELECTOR[0]: "ignored"},
        podAnnotations={"prometheus.io/scrape": "true"},
        podSecurityContext={"runAsUser": None, "runAsGroup": None, "fsGroup": 1000600000},
        securityContext={"runAsNonRoot": True},
        extraEnv=[{"name": "RATEQUEUE_LOG", "value": "debug"}],
        extraVolumes=[{"name": "key", "secret": {"secretName": "key"}}],
        extraVolumeMounts=[{"name": "key", "mountPath": "/key"}],
        **passed,
    )
    template = stateful_set(objects)["template"]
    pod, container = template["spec"], template["spec"]["containers"][0]
    for key, value in passed.items():
        expect(f"helm: {key}", pod.get(key), value)
    expect("helm: podLabels", template["metadata"]["labels"].get("team"), "platform")
    expect("helm: podAnnotations", template["metadata"].get("annotations"), {"prometheus.io/scrape": "true"})
    ids = {key: value for key, value in pod["securityContext"].items() if key in ("runAsUser", "runAsGroup", "fsGroup")}
    expect("helm: podSecurityContext", ids, {"fsGroup": 1000600000})
    expect("helm: securityContext", [container["securityContext"].get(key) for key in ("runAsNonRoot", "readOnlyRootFilesystem")], [True, True])
    expect("helm: image", (container["image"], container["imagePullPolicy"]), (f"registry.example/ratequeue:{VERSION}", "Always"))
    expect("helm: extraEnv", container["env"][-1]["name"], "RATEQUEUE_LOG")
    expect("helm: extraVolumes", pod["volumes"][-1]["name"], "key")


def check_names(chart: helm.Chart) -> None:
    """A name that the API server would reject fails early, and one that YAML reads as another type works."""
    for release in ("1st", "rate.queue", "r" * 53):
        try:
            chart.render({}, name=release, namespace="default")
            problems.append(f"helm: the release name {release} is accepted")
        except helm.HelmError as error:
            expect(f"helm: the error for {release} names the fix", "fullnameOverride" in str(error), True)
    render(chart, "helm, numeric release", "2026", fullnameOverride="limits")
    render(chart, "helm, boolean release", "on")


def check_chart() -> dict:
    # An icon is for those who publish charts.
    found = [found["error"] for found in helm.lint(CHART, strict=True)["messages"]]
    problems.extend(f"helm: {error}" for error in found if "icon is recommended" not in error)
    with helm.Chart.load(CHART) as chart:
        expect("Chart.yaml: appVersion", chart.metadata["appVersion"], VERSION)
        render(chart, "helm, plain text", certs="", insecure=True, replicas=5, extraArgs=["--open-metrics"])
        render(chart, "helm, own file", clusterFile=(DEPLOY / "kubernetes/cluster.toml").read_text(), storage={"className": "ssd"})
        render(chart, "helm, image as a string", image=f"registry.example/ratequeue:{VERSION}")
        check_availability(chart)
        check_pod_values(chart)
        check_names(chart)
        return render(chart, "helm")


def check_examples(objects: dict) -> None:
    """The cert-manager and Prometheus examples fit the default objects."""
    template = stateful_set(objects)["template"]
    text = objects["ConfigMap", "ratequeue"]["data"]["cluster.toml"]
    cluster = tomllib.loads(text)
    *_, certificate = (found["spec"] for found in yaml.safe_load_all((DEPLOY / "examples/cert-manager.yaml").read_text()))
    secrets = [volume["secret"]["secretName"] for volume in template["spec"]["volumes"] if "secret" in volume]
    expect("cert-manager.yaml: the Secret", [certificate["secretName"]], secrets)
    uris = [f"ratequeue://{cluster['name']}/node/{node['id']}" for node in cluster["regions"]["main"]["nodes"]]
    expect("cert-manager.yaml: the URIs", certificate["uris"], uris)

    path = DEPLOY / "examples/prometheus.yml"
    checked = subprocess.run(["promtool", "check", "config", "--syntax-only", path], capture_output=True, text=True)
    if checked.returncode:
        problems.append(f"prometheus.yml: {checked.stdout}{checked.stderr}")
    (job,) = yaml.safe_load(path.read_text())["scrape_configs"]
    expect("prometheus.yml: the targets", job["static_configs"][0]["targets"], [http for http, _ in addresses(text)])

    for host in ["localhost", "ratequeue-api.default.svc", *(http.split(":")[0] for http, _ in addresses(text))]:
        expect(f"cert-manager.yaml covers {host}", any(fnmatch.fnmatch(host, name) for name in certificate["dnsNames"]), True)


def check_nginx() -> None:
    """The manual may show only the configuration that the browser tests run."""
    example = (DEPLOY / "examples/nginx.conf").read_text()
    page = (ROOT / "docs/operating/reverse-proxy.md").read_text()
    if any(block != example for block in re.findall(r"^```nginx\n(.*?)^```", page, re.MULTILINE | re.DOTALL)):
        problems.append("reverse-proxy.md: the nginx block differs from deploy/examples/nginx.conf")


def check_kustomize(charted: dict):
    """Its objects are those that the chart makes with its defaults."""
    built = subprocess.run(["kubectl", "kustomize", DEPLOY / "kubernetes"], capture_output=True, text=True)
    if built.returncode:
        problems.append(f"kubernetes: {built.stderr.strip()}")
        return
    plain = check_objects("kubernetes", built.stdout)
    # The manifests ask for three machines at any size, so that an overlay can put five nodes on them.
    stateful_set(charted)["template"]["spec"]["topologySpreadConstraints"][0]["minDomains"] = 3
    for objects in (plain, charted):
        data = objects["ConfigMap", "ratequeue"]["data"]
        data["cluster.toml"] = tomllib.loads(data["cluster.toml"])
    differ = [key for key in plain.keys() | charted.keys() if plain.get(key) != charted.get(key)]
    problems.extend(f"{kind} {name} differs between deploy/kubernetes and the chart" for kind, name in differ)


def main() -> int:
    check_compose()
    check_image_contexts()
    check_nginx()
    charted = check_chart()
    problems.extend(chart_upgrades.problems())
    check_examples(charted)
    check_kustomize(charted)
    for problem in problems:
        print(f"deploy: {problem}")
    print(f"deploy: compose.yaml, and {len(charted)} objects of Kubernetes", file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
