"""Celery with real worker processes and a real Redis broker."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Callable

import celery
import pytest
import redis
from celery.exceptions import Retry
from waiting import eventually

import ratequeue
from ratequeue.celery import RateQueueTask
from ratequeue.testing import Node

Make = Callable[..., str]
VISIBILITY = 4
TASKS = f"""
import os, celery
from celery.signals import worker_ready
from ratequeue.celery import RateQueueTask

app = celery.Celery("tasks", broker=os.environ["BROKER"])
app.conf.broker_transport_options = {{"visibility_timeout": {VISIBILITY}}}

class Limited(RateQueueTask, celery.Task):
    ratequeue_resource = os.environ["RESOURCE"]
    ratequeue_timeout = 0

@app.task(base=Limited, name="job")
def job():
    with open("runs", "a") as runs:
        runs.write("run\\n")

@worker_ready.connect
def ready(**_):
    open("ready", "w").close()
"""


@contextmanager
def running(command: list[str], directory: Path, **environment: str) -> Iterator[None]:
    with subprocess.Popen(command, cwd=directory, env={**os.environ, **environment}) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.simulated
@pytest.mark.slow
def test_a_task_that_waits_beyond_the_visibility_timeout_runs_once(
    ratequeue_node: Node, client: ratequeue.Client, make: Make, tmp_path_factory: pytest.TempPathFactory
) -> None:
    assert shutil.which("redis-server"), "this test needs redis-server: apt-get install redis-server"
    directory = tmp_path_factory.mktemp("celery")
    (directory / "tasks.py").write_text(TASKS)
    name = make(limits={"day": {"kind": "rate", "quota": 10, "window_ms": 4 * VISIBILITY * 1000}})
    socket, runs = directory / "redis.sock", directory / "runs"
    broker = f"redis+socket://{socket}"
    worker = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "-P", "solo", "--without-mingle"]

    with ExitStack() as stack:
        stack.enter_context(
            running(["redis-server", "--port", "0", "--unixsocket", str(socket), "--save", ""], directory)
        )
        eventually("Redis listens", socket.exists, 30)
        stack.enter_context(running(worker, directory, BROKER=broker, RESOURCE=name, RATEQUEUE_URL=ratequeue_node.url))
        eventually("the worker is ready", (directory / "ready").exists, 60)

        app = stack.enter_context(celery.Celery("sender", broker=broker, set_as_current=False))
        app.conf.broker_transport_options = {"visibility_timeout": VISIBILITY}
        channel = stack.enter_context(app.connection_for_write()).default_channel
        store = stack.enter_context(redis.Redis(unix_socket_path=str(socket)))
        client.acquire(name, 10).open().release()
        app.send_task("job")

        # Workers look for overdue messages only every 100 s, so the test runs that check itself.
        deadline = time.monotonic() + 60
        while not runs.exists():
            assert time.monotonic() < deadline, "the task never ran"
            store.delete("unacked_mutex")
            channel.qos.restore_visible(interval=1)
            time.sleep(0.2)
        time.sleep(VISIBILITY)
        assert runs.read_text() == "run\n"
        assert (store.llen("celery"), store.hlen("unacked")) == (0, 0)


@pytest.mark.parametrize(
    ("conf", "retry_max", "countdown"),
    [
        ({}, None, 300),
        ({}, 45, 45),
        ({"broker_transport_options": {"visibility_timeout": 100}}, None, 40),
        ({"visibility_timeout": 10}, None, 4),
    ],
)
def test_the_countdown_is_bounded(
    client: ratequeue.Client, make: Make, conf: dict[str, Any], retry_max: Any, countdown: float
) -> None:
    name = make(limits={"day": {"kind": "rate", "quota": 1, "window_ms": 86_400_000}})
    client.acquire(name).open().release()
    app = celery.Celery("bounded", broker="memory://", set_as_current=False)
    app.conf.update(conf)

    class Limited(RateQueueTask, celery.Task):
        ratequeue_resource, ratequeue_timeout, ratequeue_client = name, 0, client
        ratequeue_retry_max = retry_max or RateQueueTask.ratequeue_retry_max

    @app.task(base=Limited, shared=False)
    def task() -> None:
        pass

    task.push_request(called_directly=False, is_eager=True, args=(), kwargs={})
    with pytest.raises(Retry) as retry:
        task()
    assert retry.value.sig.options["countdown"] == countdown
