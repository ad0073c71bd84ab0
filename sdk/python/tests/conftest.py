"""Fixtures of the tests: a real node, a real cluster, resources."""

from __future__ import annotations

import gc
import itertools
import signal
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Callable, cast

import certifi
import process_state
import provider
import pytest
from budgets import PricedSetup
from cluster import Cluster
from driver.scripted import Scripted
from nodes import AuthNode, TlsNode, with_auth, with_tls
from setups import NewSetup, Setup

import ratequeue
from ratequeue.testing import Node
from ratequeue.testing import ratequeue_node as shared_node

__all__ = ["shared_node"]

# In the background, and under nohup, the children of the tests would ignore them.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)

_numbers = itertools.count()

# Who stops the tests stops the nodes as well: as with Ctrl-C, what was started is ended.
signal.signal(signal.SIGTERM, signal.default_int_handler)


# Importing the SDKs takes a quarter less time without the garbage collector.
gc.disable()


def pytest_collection_finish() -> None:
    # The garbage collection after each test then skips all that was imported.
    gc.freeze()
    gc.enable()


@pytest.fixture(autouse=True)
def isolated() -> Iterator[None]:
    yield
    process_state.reset()


@pytest.fixture(scope="session")
def one_ca(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A file with the first certificate of certifi's bundle."""
    first, end, _ = certifi.contents().partition("-----END CERTIFICATE-----\n")
    path = tmp_path_factory.mktemp("ca") / "ca.pem"
    path.write_text(first + end)
    return str(path)


@pytest.fixture(autouse=True)
def small_trust_store(one_ca: str) -> Iterator[None]:
    """Saves each new HTTP client 30 ms of parsing certificates. A test that downloads packages overrides this fixture."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", one_ca)
        patch.setattr(certifi, "where", lambda: one_ca)
        yield


@pytest.fixture
def ratequeue_node(request: pytest.FixtureRequest, shared_node: Node) -> Node:
    """The node of the whole session, or a new one for a test that is marked ``own_node``."""
    if request.node.get_closest_marker("own_node"):
        return cast(Node, request.getfixturevalue("own_node"))
    return shared_node


@pytest.fixture
def client(ratequeue_node: Node) -> Iterator[ratequeue.Client]:
    with ratequeue.Client(ratequeue_node.url) as client:
        yield client


@pytest.fixture
def make(client: ratequeue.Client) -> Callable[..., str]:
    """Makes a resource that no other test uses, and returns its name: ``make(slots=2, **fields of the resource)``."""

    def make(slots: int = 1, **fields: Any) -> str:
        name = f"test-{next(_numbers)}"
        limits = fields.pop("limits", {"slots": {"kind": "concurrency", "quota": slots}})
        client.resources.put(name, cast(ratequeue.ResourceSettings, {"limits": limits, **fields}))
        return name

    return make


@pytest.fixture(scope="session")
def mock() -> Iterator[str]:
    """The URL of the mock provider."""
    with provider.serving() as url:
        yield url


@pytest.fixture
def setup(mock: str, client: ratequeue.Client) -> NewSetup:
    return lambda **settings: Setup(mock, client, **settings)


@pytest.fixture
def priced(mock: str, client: ratequeue.Client) -> Callable[..., PricedSetup]:
    return lambda **settings: PricedSetup(mock, client, **settings)


@pytest.fixture
def scripted() -> Iterator[Scripted]:
    with closing(Scripted()) as nodes:
        yield nodes


@pytest.fixture
def own_node() -> Iterator[Node]:
    """A node that the test may stop and kill."""
    with tempfile.TemporaryDirectory(prefix="ratequeue-") as directory:
        node = Node(Path(directory))
        node.start()
        try:
            yield node
        finally:
            node.kill()


@pytest.fixture(scope="session")
def tls_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsNode]:
    with with_tls(tmp_path_factory.mktemp("tls")) as node:
        yield node


@pytest.fixture(scope="session")
def auth_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AuthNode]:
    with with_auth(tmp_path_factory.mktemp("auth")) as node:
        yield node


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes in one region."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        yield cluster
