"""Measures the capacity of a node: the calls that it completes in a second, each an unbatched acquire and release.

Only the time in which the busiest request thread works counts, so a node that holds back has no lower capacity.
"""

from __future__ import annotations

import json
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from launcher import Failed

from .slowdown import Slowdown

# Enough to keep the request thread busy during commits.
_CONNECTIONS = 8
_RAMP_S = 0.5
_MEASURED_S = 3.0


def _post(connection: HTTPConnection, path: str, request: bytes = b"{}") -> Any:
    headers = {"Content-Type": "application/json", "Idempotency-Key": uuid.uuid4().hex}
    connection.request("POST", path, request, headers)
    response = connection.getresponse()
    body = json.load(response)
    if response.status >= 300:
        raise Failed(f"cannot measure the capacity: POST {path} returned {response.status}: {body}")
    return body


def measure(address: str, slowdown: Slowdown) -> float:
    since = time.monotonic() + _RAMP_S
    until = since + _MEASURED_S

    def count_calls(_: int) -> int:
        count = 0
        with closing(HTTPConnection(address, timeout=10)) as connection:
            while time.monotonic() < until:
                lease = _post(connection, "/v1/resources/capacity/acquire", b'{"lane": "default"}')
                _post(connection, f"/v1/leases/{lease['id']}/release")
                count += since <= time.monotonic() < until
        return count

    with ThreadPoolExecutor(_CONNECTIONS) as pool:
        counts = pool.map(count_calls, range(_CONNECTIONS))
        time.sleep(_RAMP_S)
        began = slowdown.busy_s()
        time.sleep(until - time.monotonic())
        busy_s = max(now - then for now, then in zip(slowdown.busy_s(), began, strict=True))
        return sum(counts) / min(busy_s, _MEASURED_S)
