"""Celery tasks that hold a lease while they run. RATEQUEUE_URL names the node.

The worker runs in this process with four threads and Celery's in-memory broker.
"""

from __future__ import annotations

import celery
import httpx
import provider
from celery.contrib.testing.worker import start_worker

import ratequeue
from ratequeue.celery import RateQueueTask

RESOURCE = "example-celery"
app = celery.Celery("example", broker="memory://", backend="cache+memory://")


class Limited(RateQueueTask, celery.Task):  # type: ignore[misc]
    ratequeue_resource = RESOURCE
    ratequeue_load = staticmethod(lambda url, tokens: tokens)
    ratequeue_timeout = 0.5


@app.task(base=Limited)  # type: ignore[untyped-decorator]
def summarize(url: str, tokens: int) -> int:
    response = httpx.post(f"{url}/v1/chat/completions", json={"model": "m", "max_tokens": tokens})
    # OpenAI keeps max_tokens charged, so reporting the usage would refund too much.
    return response.status_code


def main() -> None:
    with ratequeue.Client() as client:
        client.resources.put(RESOURCE, ratequeue.presets.openai(rpm=500, tpm=90_000))
    with (
        provider.running() as account,
        start_worker(app, pool="threads", concurrency=4, perform_ping_check=False, loglevel="ERROR"),
    ):
        results = [summarize.delay(account.url, 200) for _ in range(12)]
        assert [result.get(timeout=60) for result in results] == [200] * 12


if __name__ == "__main__":
    main()
