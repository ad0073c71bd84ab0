"""An acquire that limits nothing, because it is never entered, fails where it can, and otherwise warns."""

import asyncio
import contextlib
import gc
import inspect
import warnings
from unittest import mock

import pytest

import ratequeue
import ratequeue.aio


@pytest.mark.parametrize("owner", [ratequeue, ratequeue.aio])
def test_an_acquire_has_no_truth_value(owner):
    for function in (owner.try_acquire, owner.acquire):
        with pytest.raises(TypeError, match="as lease"):
            bool(function("r"))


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
