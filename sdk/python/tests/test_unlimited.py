"""A program that is not limited as its author thinks gets one logged warning, and keeps its behavior."""

import asyncio
import contextlib
import gc
import inspect
import re
import warnings
from unittest import mock

import httpx
import pytest

import ratequeue
import ratequeue.aio

OK = httpx.MockTransport(lambda _: httpx.Response(200))


def test_a_subdomain_of_an_installed_host_is_not_limited_and_warns_once(client, make, caplog):
    name, http = make(), httpx.Client(transport=OK)
    with http, ratequeue.install({"https://api.test": name, "https://us.api.test/v1": name}, client=client, timeout=0):
        for host in ("api.test", "us.api.test", "notapi.test", "test"):
            http.get(f"https://{host}/")
        ratequeue.wrap(http, make(), client=client).get("https://wrapped.api.test/")
        assert caplog.messages == []
        with client.acquire(name):
            for host in ("eu.api.test", "EU.api.test.", "mtls.api.test"):
                assert http.get(f"https://{host}/v1").status_code == 200
    assert re.findall(r"requests to (\S+) are not limited", caplog.text) == ["eu.api.test", "mtls.api.test"]


def test_only_the_warning_of_try_acquire_advises_a_test_for_none():
    for owner in (ratequeue, ratequeue.aio):
        with pytest.warns(RuntimeWarning, match=r"`with try_acquire\(\.\.\.\) as lease:`.*is not None"):
            owner.try_acquire("r")
        with pytest.warns(RuntimeWarning, match=r"\.open\(\)$"):
            owner.acquire("r")


def cancelled_before_its_start(client, name):
    async def run():
        task = asyncio.create_task(ratequeue.aio.acquire(name).open())
        task.cancel()
        await asyncio.wait([task])

    asyncio.run(run())


def after_a_rejection(client, name):
    with contextlib.suppress(ratequeue.Rejected), contextlib.ExitStack() as stack:
        for each in [client.acquire(name, timeout=0) for _ in range(3)]:
            stack.enter_context(each)


def after_an_invalid_acquire(client, name):
    with contextlib.suppress(ratequeue.ConfigurationError), contextlib.ExitStack() as stack:
        for each in [client.acquire(name, -1), client.acquire(name)]:
            stack.enter_context(each)


@pytest.mark.parametrize("run", [cancelled_before_its_start, after_a_rejection, after_an_invalid_acquire])
def test_an_acquire_that_is_rightly_skipped_does_not_warn(run, client, make):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        run(client, make())
        gc.collect()
    assert caught == []
    with pytest.warns(RuntimeWarning, match="never entered"):
        client.acquire("r")


@pytest.mark.parametrize("kind", [ratequeue.Acquire, ratequeue.aio.Acquire])
def test_open_can_be_mocked_like_any_method(kind):
    double = mock.create_autospec(kind, instance=True)
    opened = double.open()
    assert inspect.iscoroutine(opened) == (kind is ratequeue.aio.Acquire)
    opened.close()
    double.open.assert_called_once_with()
