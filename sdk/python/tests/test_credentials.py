"""Key and CA files that are replaced while a client runs, and the scheme that a CA implies."""

from __future__ import annotations

import asyncio
import shutil
import ssl
from pathlib import Path

import pytest
from nodes import AuthNode, TlsNode
from waiting import eventually

import ratequeue
import ratequeue.aio as rq

SLOTS: ratequeue.ResourceSettings = {"limits": {"slots": {"kind": "concurrency", "quota": 8}}}


def is_rejected(node: AuthNode, key: str) -> bool:
    try:
        with ratequeue.Client(node.url, api_key=key) as client, client.acquire("rotated"):
            return False
    except ratequeue.AuthError:
        return True


def test_a_rotated_key_file_is_read_again(auth_node: AuthNode, tmp_path: Path) -> None:
    with ratequeue.Client(auth_node.url, api_key=auth_node.admin_key) as admin:
        admin.resources.put("rotated", SLOTS)
    created, file = auth_node.worker_key("rotated"), tmp_path / "key"
    file.write_text(created["key"] + "\n")
    asynchronous = rq.AsyncClient(auth_node.url, api_key=f"@{file}")

    async def acquire_in_a_batch() -> None:
        leases = await asyncio.gather(*(asynchronous.acquire("rotated").open() for _ in range(3)))
        await asyncio.gather(*(lease.release() for lease in leases))

    with ratequeue.Client(auth_node.url, api_key=f"@{file}") as client, client.acquire("rotated") as lease:
        rotated = auth_node.post(f"/v1/keys/{created['id']}/rotate", {"overlap_ms": 0})
        eventually("the old key is rejected", lambda: is_rejected(auth_node, created["key"]))
        for unusable in (created["key"], "", "not a key"):
            file.write_text(unusable)
            with pytest.raises(ratequeue.AuthError):
                lease.extend()

        file.write_text(rotated["key"] + "\n")
        lease.extend()
        asyncio.run(acquire_in_a_batch())


def test_an_empty_key_file_is_named(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("\n")
    with pytest.raises(ratequeue.ConfigurationError, match=r"the file .*key is empty"):
        ratequeue.Client(api_key=f"@{tmp_path / 'key'}")


@pytest.mark.simulated
def test_a_replaced_ca_file_is_read_again(tls_node: TlsNode, tmp_path: Path) -> None:
    ca = Path(shutil.copy(tls_node.other_ca, tmp_path))
    with ratequeue.Client(tls_node.url, ca=ca) as client:
        for _ in ("wrong CA", "corrupt file"):
            with pytest.raises(ratequeue.Unavailable, match=r"Cannot connect.*RATEQUEUE_CA"):
                client.acquire("r", retry_timeout=1).open()
            ca.write_text("half written")
        shutil.copy(tls_node.ca, ca)
        assert client.resources.put("replaced-ca", SLOTS)["name"] == "replaced-ca"


def test_a_ca_makes_https_the_default(tls_node: TlsNode, monkeypatch: pytest.MonkeyPatch) -> None:
    address = tls_node.url.removeprefix("https://")
    with ratequeue.Client(address, ca=tls_node.ca) as client:
        client.resources.put("implied", SLOTS)
    with ratequeue.Client(address, verify=ssl.create_default_context(cafile=tls_node.ca)) as client:
        client.resources.get("implied")
    monkeypatch.setenv("RATEQUEUE_CA", str(tls_node.ca))
    for base_url in (address, [address]):
        with ratequeue.acquire("implied", base_url=base_url) as lease:
            assert lease.fencing_token > 0


def test_plain_http_with_a_ca_is_logged_once(tls_node: TlsNode, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(2):
        ratequeue.Client("http://127.0.0.1:3", ca=tls_node.ca, api_key="hidden")
    (message,) = caplog.messages
    assert "http://127.0.0.1:3 does not use TLS" in message
