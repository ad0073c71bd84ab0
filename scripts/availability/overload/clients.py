"""Prepares a copy of the clients, outside the work tree."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from launcher import ROOT

PYTHON = ROOT / "sdk/python/.venv/bin/python"
TYPESCRIPT_MODULES = ROOT / "sdk/typescript/node_modules"

_WORKER = "sdk/typescript/test/overload-worker.ts"
_SOURCES = (
    "sdk/python/src",
    "sdk/conformance",
    *(f"sdk/typescript/{name}" for name in ("src", "build.mjs", "package.json", "tsconfig.json")),
)


class Clients:
    """A copy of the clients, which later edits of the work tree do not affect."""

    def __init__(self, binary: Path, directory: Path, needs_typescript: bool) -> None:
        """The binary provides the nodes and the proxy."""
        self.binary, self._directory = binary, directory
        directory.mkdir()
        pack = ["tar", "-c", "--exclude=__pycache__", *_SOURCES]
        archive = subprocess.run(pack, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
        subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
        if needs_typescript:
            self._compile_typescript()
        self.python_path = f"{directory / 'sdk/python/src'}:{ROOT / 'scripts'}"

    def _compile_typescript(self) -> None:
        package, worker = self._directory / "sdk/typescript", self._directory / _WORKER
        worker.parent.mkdir()
        shutil.copy(ROOT / _WORKER, worker)
        (package / "node_modules").symlink_to(TYPESCRIPT_MODULES)
        subprocess.run(["node", package / "build.mjs", "--data"], check=True)
        subprocess.run([TYPESCRIPT_MODULES / ".bin/tsc", "-p", package, "--noCheck"], check=True)

    def worker_command(self, client: str) -> list[str | Path]:
        if client == "typescript":
            return ["node", self._directory / "sdk/typescript/build/test/overload-worker.js"]
        module = "proxy_worker" if client == "proxy" else "python_worker"
        return [PYTHON, "-m", f"availability.overload.{module}", client]
