"""Fails a test whose frameworks try to leave this machine."""

import loopback
import pytest


@pytest.fixture(autouse=True)
def stays_local():
    yield
    assert not loopback.blocked
