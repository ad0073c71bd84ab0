"""Settings as people write them: durations, URLs, numbers and environment variables."""

import asyncio
import json
import ssl
from datetime import timedelta
from pathlib import Path

import pytest

import ratequeue
import ratequeue.aio
from ratequeue._core import settings, wire

CASES = json.loads((Path(__file__).parents[2] / "conformance" / "settings.json").read_text())
SLOTS = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}


@pytest.mark.parametrize(("text", "ms"), CASES["durations"])
def test_durations(text, ms):
    if ms is None:
        with pytest.raises(ratequeue.ConfigurationError, match=r"timeout is .*1m30s.*31 days"):
            wire.milliseconds("timeout", text, 0)
    else:
        assert wire.milliseconds("timeout", text, 0) == ms


MORE_URLS = [
    ("http://a:80,https://a:443,https://a:80", ["http://a", "https://a", "https://a:80"]),
    ("Fa\u00df.example:1", ["http://xn--fa-hia.example:1"]),
    ("node_1.:1/a/../b/", ["http://node_1.:1/b"]),
    *((text, None) for text in ["a\nb:1", "a b:1", "999.0.0.1:1", "[a]:1", "[::1:1", "[::1]7600", "\u2603.example"]),
]


@pytest.mark.parametrize(("text", "urls"), [*CASES["urls"], *MORE_URLS])
def test_urls(text, urls):
    if urls is None:
        with pytest.raises(ratequeue.ConfigurationError):
            settings.urls(text)
    else:
        assert list(settings.urls(text)) == urls


@pytest.mark.parametrize(("text", "is_on"), CASES["switches"])
def test_the_background_release_variable(text, is_on, monkeypatch):
    def setting(**options):
        return ratequeue.Client("127.0.0.1:1", **options)._core.settings.background_release

    monkeypatch.setenv("RATEQUEUE_BACKGROUND_RELEASE", text)
    assert (setting(background_release=True), setting(background_release=False)) == (True, False)
    with pytest.raises(ratequeue.ConfigurationError, match="expected True or False"):
        setting(background_release=text)
    if is_on is None:
        with pytest.raises(ratequeue.ConfigurationError, match="RATEQUEUE_BACKGROUND_RELEASE"):
            setting()
    else:
        assert setting() is is_on


def test_durations_and_numbers_reach_the_server(ratequeue_node, make):
    name = make(limits=ratequeue.presets.openai(tpm=9e4)["limits"])
    with ratequeue.Client(ratequeue_node.url, retry_timeout="20s") as client:
        with client.acquire(name, 2000.0, priority=2.0, timeout=timedelta(seconds=5), ttl="1m30s") as lease:
            assert lease.charged == {"tpm": 2000}
            assert 60 < lease.expires_in <= 90
            lease.extend("10 min")
            assert 90 < lease.expires_in <= 600
        assert 60_000 < client.resources.pause(name, "1h")["paused"]["remaining_ms"] <= 3_600_000


@pytest.mark.parametrize("blank", ["", " \r\n"])
def test_a_blank_variable_is_unset(blank, monkeypatch):
    for name in ("RATEQUEUE_URL", "RATEQUEUE_API_KEY", "RATEQUEUE_CA"):
        monkeypatch.setenv(name, blank)
    found = settings.settings(None, None, 1, "deny", True, None)
    assert (found.urls, found.api_key.value) == (("http://127.0.0.1:7600",), None)


def test_an_ssl_context_and_the_ca_of_the_shared_client_make_https_the_default(tls_node, monkeypatch):
    address = tls_node.url.removeprefix("https://")
    with ratequeue.Client(address, verify=ssl.create_default_context(cafile=tls_node.ca)) as client:
        client.resources.put("implied", SLOTS)
    with ratequeue.Client(address, ca=tls_node.ca) as client:
        client.resources.get("implied")
    monkeypatch.setenv("RATEQUEUE_CA", str(tls_node.ca))
    monkeypatch.setenv("RATEQUEUE_URL", tls_node.url)
    for base_url in (None, address, [address]):
        with ratequeue.acquire("implied", base_url=base_url) as lease:
            assert lease.fencing_token > 0


def test_a_call_of_the_shared_client_may_have_a_key(auth_node, monkeypatch):
    monkeypatch.setenv("RATEQUEUE_URL", auth_node.url)
    with pytest.raises(ratequeue.NotFound):
        asyncio.run(ratequeue.aio.acquire("no-such", api_key=auth_node.admin_key).open())
