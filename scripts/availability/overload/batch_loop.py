"""The tasks of a retry loop that run in no client, but send the batches of an asyncio client.

A rejection costs a client over ten times the CPU time that it costs a node. If all tasks ran in clients, they would
saturate the machine before the node.
"""

from __future__ import annotations

import json
import time
import uuid
from collections import Counter
from contextlib import closing
from http.client import HTTPConnection, HTTPException

from .protocol import RETRY_PAUSE_S

_BATCH_ITEMS_MAX = 256
_TIMEOUT_S = 10


def batch_sizes(tasks: int) -> list[int]:
    return [min(_BATCH_ITEMS_MAX, tasks - first) for first in range(0, tasks, _BATCH_ITEMS_MAX)]


def retry(address: str, size: int, until: float) -> Counter[str]:
    """Repeats one batch until a time of the monotonic clock, and counts the outcomes of its items."""
    outcomes: Counter[str] = Counter()
    with closing(HTTPConnection(address, timeout=_TIMEOUT_S)) as connection:
        while time.monotonic() < until:
            prefix = uuid.uuid4().hex
            items = [{"resource": "exhausted", "key": f"{prefix}-{n}"} for n in range(size)]
            try:
                body = json.dumps({"items": items}).encode()
                connection.request("POST", "/v1/acquire:batch", body, {"Content-Type": "application/json"})
                rejected = connection.getresponse().read().count(b'"limit-exceeded"')
            except (OSError, HTTPException):
                connection.close()
                rejected = 0
            outcomes += Counter(rejected=rejected, failed=size - rejected)
            if not rejected:
                time.sleep(RETRY_PAUSE_S)
    return outcomes
