"""The warning about an acquire that is never entered, and the bound on logged warnings."""

import contextlib
import warnings

import pytest

import ratequeue
import ratequeue.aio
from ratequeue._core import log


@pytest.mark.parametrize("method", ["acquire", "try_acquire"])
def test_an_acquire_that_is_never_entered_warns_at_its_line(method):
    nowhere = "127.0.0.1:1"
    for owner in (ratequeue, ratequeue.aio, ratequeue.Client(nowhere), ratequeue.aio.AsyncClient(nowhere)):
        with pytest.warns(RuntimeWarning, match=r"never entered.*`with`.*\.open\(\)") as caught:
            getattr(owner, method)("r")
        assert [warning.filename for warning in caught] == [__file__]


@pytest.mark.simulated
@pytest.mark.parametrize("options", [{}, {"load": -1}, {"on_unavailable": "alow"}])
def test_an_acquire_that_was_used_or_has_raised_does_not_warn(options, client, make):
    name = make()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        with contextlib.suppress(ratequeue.ConfigurationError), client.acquire(name, **options):
            assert client.try_acquire(name).open() is None
    assert caught == []


def test_a_flood_silences_only_its_own_message_and_only_for_a_while(caplog, monkeypatch):
    for user in [*range(log.WARNINGS_MAX + 10), 0]:
        log.warn_once(user, "user %d", user)
    assert len(caplog.messages) == log.WARNINGS_MAX

    caplog.clear()
    log.warn_once("other", "other")
    monkeypatch.setattr(log, "RESET_AFTER", 0)
    for _ in range(2):
        log.warn_once("other", "other")
        log.warn_once(-1, "user %d", -1)
    assert caplog.messages == ["other", "user -1"]
