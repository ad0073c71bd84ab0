"""A requests session with at most three requests in flight, in all processes. RATEQUEUE_URL names the node."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import provider
import requests

import ratequeue

RESOURCE = "example-requests"


def main() -> None:
    with ratequeue.Client() as admin:
        admin.resources.put(RESOURCE, {"limits": {"slots": {"kind": "concurrency", "quota": 3}}})
    session = ratequeue.wrap(requests.Session(), RESOURCE)
    with provider.running() as account, session, ThreadPoolExecutor(8) as threads:
        responses = threads.map(session.get, [f"{account.url}/orders/{number}" for number in range(12)])
        assert all(response.ok for response in responses)


if __name__ == "__main__":
    main()
