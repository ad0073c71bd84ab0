"""The OpenAPI document is valid, and a client generated from it works."""

import importlib
import json
import subprocess
import sys

import openapi_spec_validator
from launcher import BINARY, run


def test_the_document_is_valid():
    openapi_spec_validator.validate(json.loads(run(BINARY, "openapi").stdout))


def test_a_generated_client_acquires_and_releases(node, tmp_path, monkeypatch):
    (tmp_path / "openapi.json").write_text(run(BINARY, "openapi").stdout)
    (tmp_path / "config.json").write_text('{"post_hooks": []}')
    arguments = "generate --path openapi.json --config config.json --meta none --output-path generated"
    subprocess.run([sys.executable, "-m", "openapi_python_client", *arguments.split()], cwd=tmp_path, check=True)
    monkeypatch.syspath_prepend(tmp_path)

    def operation(name):
        [path] = (tmp_path / "generated/api").glob(f"*/{name}.py")
        return importlib.import_module(f"generated.api.{path.parent.name}.{name}")

    node.ok("PUT", "/v1/resources/api", {"limits": {"tpm": {"kind": "rate", "quota": 100, "window_ms": 3_600_000}}})
    models = importlib.import_module("generated.models")
    with importlib.import_module("generated").Client(base_url=node.url) as client:
        lease = operation("acquire_lease").sync("api", client=client, body=models.AcquireRequest(load=50))
        assert lease.state == "held"
        released = operation("release_lease").sync(lease.id, client=client, body=models.ReleaseRequest(used=20))
        assert released.refunded["tpm"] == 30
        assert [resource.name for resource in operation("list_resources").sync(client=client).items] == ["api"]
