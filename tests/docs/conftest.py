import socket
from pathlib import Path

import pytest
from ratequeue.testing import Node, find_binary


@pytest.fixture(scope="session")
def binary():
    return Path(find_binary()).resolve()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("node"))
    node.start()
    yield node
    node.kill()


@pytest.fixture
def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]
