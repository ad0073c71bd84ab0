"""The examples, and ``wrap`` with the previous major version of each SDK. Their imports and installs are slow."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import provider
import pytest
from waiting import eventually

from ratequeue.testing import Node

pytestmark = pytest.mark.slow
PACKAGE = Path(__file__).parents[1]
EXAMPLES = sorted(path.stem.removeprefix("with_") for path in PACKAGE.glob("examples/with_*.py"))


def run(*command: Any, **environment: str) -> str:
    environment = {**os.environ, "LANGSMITH_TRACING": "false", "LANGCHAIN_TRACING_V2": "false", **environment}
    result = subprocess.run(command, cwd=PACKAGE, env=environment, capture_output=True, text=True, timeout=600)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture
def small_trust_store() -> None:
    """Keeps the certificates of the package index."""


@pytest.fixture(scope="module")
def older_python() -> Path:
    """A second environment with the older SDKs and LiteLLM. Needs the package index when it is not up to date."""
    venv = PACKAGE / ".venv-older"
    uv = [sys.executable, "-m", "uv", "--quiet"]
    run(*uv, "venv", "--allow-existing", "--python", sys.executable, venv)
    run(*uv, "pip", "install", "--python", venv, "-r", "tests/older_sdks.txt", "-e", ".")
    return venv / "bin" / "python"


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.nightly if name == "litellm" else pytest.mark.simulated)
        for name in EXAMPLES
    ],
)
def test_an_example_takes_a_lease_for_each_request(
    name: str, ratequeue_node: Node, request: pytest.FixtureRequest
) -> None:
    python = request.getfixturevalue("older_python") if name == "litellm" else sys.executable
    assert "requests 12, rejected 0" in run(python, f"examples/with_{name}.py", RATEQUEUE_URL=ratequeue_node.url)
    resource = "openai/gpt-4o" if name == "openai" else f"example-{name}"
    eventually("12 grants are counted", lambda: provider.grants(ratequeue_node.url, resource) == 12)


@pytest.mark.nightly
def test_wrap_with_older_sdks(older_python: Path) -> None:
    run(older_python, "-m", "pytest", "-p", "no:cacheprovider", "tests/test_wrap.py", "tests/test_wrap_pool.py")
