"""Real nodes that require TLS or API keys."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import httpx

from ratequeue.testing import Process, find_binary


class TlsNode(NamedTuple):
    url: str
    ca: Path
    other_ca: Path


class AuthNode(NamedTuple):
    url: str
    admin_key: str
    process: Process

    def post(self, path: str, body: dict[str, Any]) -> Any:
        headers = {"authorization": f"Bearer {self.admin_key}"}
        response = httpx.post(self.url + path, json=body, headers=headers, timeout=30, trust_env=False)
        return response.raise_for_status().json()

    def worker_key(self, name: str, **fields: Any) -> Any:
        """Creates a key that may only acquire."""
        return self.post("/v1/keys", {"name": name, "scopes": [{"action": "acquire", "resources": ["*"]}], **fields})


def printed(process: Process, pattern: str) -> str:
    """Waits for a pattern in the output of a node, and returns the match."""
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline and process.runs():
        match = re.search(pattern, process.said())
        if match:
            return match.group()
        time.sleep(0.02)
    raise AssertionError(process.said())


@contextmanager
def _running(directory: Path, *flags: str) -> Iterator[Process]:
    process = Process(["dev", "--http", "127.0.0.1:0", "--data", str(directory / "data"), *flags], directory / "output")
    try:
        yield process
    finally:
        process.stop()


@contextmanager
def with_tls(directory: Path) -> Iterator[TlsNode]:
    certs, other = directory / "certs", directory / "other"
    for target, words in ((certs, "ca --name dev"), (certs, "node --id 1"), (other, "ca --name dev")):
        command = [find_binary(), "cert", *words.split(), "--dir", str(target)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    with _running(directory, "--certs", str(certs)) as process:
        yield TlsNode(printed(process, r"https://127\.0\.0\.1:\d+(?=\D)"), certs / "ca.crt", other / "ca.crt")


@contextmanager
def with_auth(directory: Path) -> Iterator[AuthNode]:
    with _running(directory, "--auth") as process:
        url = printed(process, r"http://127\.0\.0\.1:\d+(?=\D)")
        yield AuthNode(url, printed(process, r"(?<=RATEQUEUE_API_KEY=)rq_\w+(?=\W)"), process)
