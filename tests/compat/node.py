"""A single node on loopback, for any version of the binary."""

from __future__ import annotations

import contextlib
import json
import os
import re
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
RELEASES = HERE / "releases"
BINARY = Path(os.environ.get("RATEQUEUE_BIN") or ROOT / "target/debug/ratequeue")
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("RATEQUEUE_")}
TIMEOUT_S = 60
RECORDED = ["66656ad", "082aae7", "0.2.0", "0.3.0", "0.4.0", "0.5.0"]
"""The archives in RELEASES, oldest first."""
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def since(release: str) -> list[str]:
    return RECORDED[RECORDED.index(release) :]


def run(binary: Path, *args: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([binary, *args], env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT_S)


def trusting(ca: Path) -> urllib.request.OpenerDirector:
    """Returns an opener for nodes with a certificate from this CA."""
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca))
    return urllib.request.build_opener(urllib.request.ProxyHandler({}), https)


@dataclass
class Node:
    url: str
    api_key: str | None = None
    opener: urllib.request.OpenerDirector = _DIRECT
    pid: int | None = None

    def request(self, method: str, path: str, body: Any = None, key: str | None = None) -> tuple[int, Any]:
        """Returns the status and the body, parsed if it is JSON. `key` is an idempotency key."""
        headers = {"Content-Type": "application/json"}
        if self.api_key:
            headers["Authorization"] = f"Bearer {self.api_key}"
        if key:
            headers["Idempotency-Key"] = key
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        try:
            response = self.opener.open(request, timeout=TIMEOUT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            text = response.read().decode()
            is_json = "json" in response.headers.get("Content-Type", "")
            return response.status, json.loads(text) if is_json else text

    def ok(self, method: str, path: str, body: Any = None, key: str | None = None) -> Any:
        status, result = self.request(method, path, body, key)
        if status >= 300:
            raise RuntimeError(f"{method} {path} returned {status}: {result}")
        return result


@contextlib.contextmanager
def serve(binary: Path, data: Path, *args: str | Path, env: dict[str, str] | None = None) -> Iterator[Node]:
    """Runs `ratequeue ARGS` (by default `dev`) until the block ends, then kills it."""
    command = [binary, *(args or ["dev"]), "--http", "127.0.0.1:0", "--data", data]
    with subprocess.Popen(command, env=ENVIRONMENT | (env or {}), stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            line = process.stdout.readline()
            url = re.search(r"http://127\.0\.0\.1:\d+", line)
            if not url:
                raise RuntimeError(f"the node did not start: {line!r}")
            node = Node(url[0], pid=process.pid)
            deadline = time.monotonic() + TIMEOUT_S
            while node.request("GET", "/readyz")[0] != 200:
                if time.monotonic() > deadline:
                    raise TimeoutError("the node did not become ready")
                time.sleep(0.02)
            yield node
        finally:
            process.kill()
