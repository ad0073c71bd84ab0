"""API keys and CAs, and their files."""

import shutil
import time
import uuid

import pytest
from driver.client import Client
from driver.worker import CLIENTS, Failure

pytestmark = pytest.mark.simulated

SLOTS = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}
ENCODINGS = ["utf-8", "utf-16-le", "utf-16-be"]


@pytest.fixture
def file(tmp_path):
    return tmp_path / "file"


@pytest.fixture
def key(auth_node, file):
    """A key that may only acquire, whose secret is in `file`."""
    created = auth_node.worker_key(uuid.uuid4().hex)
    file.write_text(created["key"] + "\n")
    return created


def rotate(admin, key, overlap_ms):
    return admin.request("POST", f"/keys/{key['id']}/rotate", {"overlap_ms": overlap_ms})["key"]


def assert_reaches_the_node(client):
    with pytest.raises(Failure, match="NotFound"):
        client.acquire("no-such")


@pytest.mark.clients(*CLIENTS)
def test_a_key_acquires_only_what_its_scope_allows(worker, auth_node, auth_admin):
    allowed, other = auth_admin.create(), auth_admin.create()
    scopes = [{"action": "acquire", "resources": [f"{allowed}*"]}]
    key = auth_admin.request("POST", "/keys", {"name": uuid.uuid4().hex, "scopes": scopes})["key"]
    client = Client(worker, auth_node.url, api_key=key)
    client.acquire(allowed).leave()
    with pytest.raises(Failure, match=r"AuthError: .*acquire"):
        client.acquire(other)
    secrets = [each.rsplit("_", 1)[1] for each in (auth_node.admin_key, key)]
    assert [auth_node.process.said().count(secret) for secret in secrets] == [1, 0], "the node has logged a key"


@pytest.mark.parametrize("key", [None, "rq_0000000000000000_" + "0" * 64, "nonsense"])
def test_a_missing_or_wrong_key_fails_with_advice(worker, auth_node, key):
    advice = {"python": "RATEQUEUE_API_KEY", "typescript": "ratequeue key create"}[worker.language]
    with pytest.raises(Failure, match=f"AuthError: .*{advice}") as raised:
        Client(worker, auth_node.url, **{"api_key": key} if key else {}).try_acquire("r")
    assert not key or key not in raised.value["message"], "a mistyped key is still a secret"


@pytest.mark.clients(*CLIENTS)
def test_a_rotated_key_file_is_read_again(worker, auth_node, auth_admin, key, file):
    def send_a_request():
        if worker.name == "rust":  # Its lease has no explicit extension.
            client.acquire(name).leave()
        else:
            lease.call("extend")

    name = auth_admin.create(slots=8)
    client, idle = (Client(worker, auth_node.url, api_key=f"@{file}") for _ in range(2))
    with client.acquire(name) as lease:
        rotated = rotate(auth_admin, key, 0)
        for unusable in (key["key"], "", "not a key"):
            file.write_text(unusable)
            with pytest.raises(Failure, match="AuthError") as raised:
                send_a_request()
            assert raised.value["code"] == "unauthenticated"
        file.write_text(rotated + "\n")
        send_a_request()
    assert auth_admin.stats(name)["held"] == 0

    with worker.simultaneously():
        batch = [idle.start_acquire(name) for _ in range(3)]
    assert len({each.result()["id"] for each in batch}) == 3


@pytest.mark.clients(*CLIENTS)
def test_a_waiter_keeps_its_position_when_its_secret_expires(worker, auth_node, auth_admin, key, file):
    name, client = auth_admin.create(), Client(worker, auth_node.url, api_key=f"@{file}")
    with client.acquire(name):
        waiter = client.start_acquire(name)
        auth_admin.await_stats(name, queue_depth=1)
        [queued] = auth_admin.request("GET", f"/resources/{name.replace('/', '%2F')}/leases?state=waiting")["items"]
        file.write_text(rotate(auth_admin, key, 1000))
        time.sleep(2)
    assert waiter.result()["id"] == queued["id"]


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_key_file_from_windows(worker, auth_node, file, encoding):
    file.write_bytes(f"\ufeff{auth_node.admin_key}\r\n".encode(encoding))
    for source in (f" @{file}\r\n", f"\ufeff{auth_node.admin_key}\r"):
        worker.set_variables(RATEQUEUE_API_KEY=source)
        assert_reaches_the_node(Client(worker, auth_node.url))


@pytest.mark.clients(*CLIENTS)
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_ca_file_from_windows(worker, tls_node, file, encoding):
    indented = "".join(f"  {line}\r\n" for line in tls_node.ca.read_text().splitlines())
    file.write_bytes(f"\ufeff# Zürich\r\n{indented}".encode(encoding))
    assert_reaches_the_node(Client(worker, tls_node.url, ca=str(file)))


@pytest.mark.parametrize(
    ("option", "content", "message"),
    [
        ("api_key", "\n", r"file .*file is empty"),
        ("api_key", "a" * ((16 << 10) + 1), "larger than 16 KiB"),
        ("ca", "", "no PEM certificate"),
        ("ca", "a" * ((4 << 20) + 1), "larger than 4096 KiB"),
        ("ca", None, r"\bca\b.*/file"),
    ],
    ids=["empty key", "large key", "empty CA", "large CA", "missing CA"],
)
def test_an_unusable_file_is_named(worker, tls_node, file, option, content, message):
    if content is not None:
        file.write_text(content)
    with pytest.raises(Failure, match=f"ConfigurationError: .*{message}"):
        Client(worker, tls_node.url, **{option: f"@{file}" if option == "api_key" else str(file)})


def test_a_ca_makes_https_the_default(worker, tls_node):
    address = tls_node.url.removeprefix("https://")
    Client(worker, address, ca=str(tls_node.ca)).call("resources.put", "secured", SLOTS)
    worker.set_variables(RATEQUEUE_CA=str(tls_node.ca), RATEQUEUE_URL=tls_node.url)
    for url in (None, address, [address]):
        Client(worker, url).acquire("secured").leave()


@pytest.mark.clients(*CLIENTS)
def test_a_replaced_ca_file_is_read_again(worker, tls_node, file):
    message = {
        "python": r"Unavailable: Cannot connect.*RATEQUEUE_CA",
        "typescript": r"TLS handshake .* failed",
        "rust": "untrusted CA",
    }[worker.language]
    shutil.copy(tls_node.other_ca, file)
    client = Client(worker, tls_node.url, ca=str(file), retry_timeout_ms=1000)
    for _ in ("wrong CA", "corrupt file"):
        with pytest.raises(Failure, match=message):
            client.acquire("r", timeout_ms=0)
        file.write_text("half written")
    shutil.copy(tls_node.ca, file)
    assert_reaches_the_node(client)


def test_a_client_without_the_ca_or_without_tls_fails_with_advice(worker, tls_node):
    with pytest.raises(Failure, match=r"Unavailable: .*RATEQUEUE_CA"):
        Client(worker, tls_node.url, retry_timeout_ms=1000).call("resources.stats", "r")
    with pytest.raises(Failure, match=r"TLS.*https://"):
        Client(worker, tls_node.url.replace("https", "http")).call("resources.stats", "r")


@pytest.mark.clients(*CLIENTS)
def test_plain_http_with_a_ca_is_logged(worker, node, tls_node):
    # Python logs it once in a process, and the others once for each client.
    for _ in range(2 if worker.language == "python" else 1):
        Client(worker, node.url, ca=str(tls_node.ca), api_key="hidden")
    [warning] = worker.warnings
    words = {"python": "does not use TLS", "typescript": "is not encrypted", "rust": "is not an https"}[worker.language]
    assert f"{node.url} {words}" in warning
