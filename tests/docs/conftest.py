import os
import sys
from pathlib import Path

import provider
import pytest
import readme
from launcher import free_ports
from manual import local_blocks
from ratequeue.testing import Node, find_binary


@pytest.fixture(scope="session")
def binary():
    return Path(find_binary()).resolve()


@pytest.fixture
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("node"))
    node.start()
    yield node
    node.kill()


@pytest.fixture
def free_port():
    return free_ports(1)[0]


@pytest.fixture
def account():
    with provider.serving() as url:
        limits = {"requests": 500, "tokens": 90_000, "input": 60_000, "output": 30_000}
        yield provider.Account(url, limits=limits, latency_s=0, token_s=0)


@pytest.fixture
def shell(binary, node, account, tmp_path):
    commands = tmp_path / "bin"
    commands.mkdir()
    (commands / "ratequeue").symlink_to(binary)
    env = {
        "PATH": os.pathsep.join([str(commands), str(Path(sys.executable).parent), os.environ["PATH"]]),
        "RATEQUEUE_URL": node.url,
        "OPENAI_BASE_URL": f"{account.url}/v1",
        "AZURE_OPENAI_ENDPOINT": account.url,
        "ANTHROPIC_BASE_URL": account.url,
        "GOOGLE_GEMINI_BASE_URL": account.url,
        **{f"{name}_API_KEY": "test" for name in ("OPENAI", "AZURE_OPENAI", "ANTHROPIC", "GEMINI", "GROQ")},
        # The mock forwards nothing, so an SDK that ignored its base URL could not leave the machine.
        "HTTPS_PROXY": account.url.rpartition("/")[0],
        "NO_PROXY": "127.0.0.1",
    }
    shell = readme.Shell(tmp_path, env, tmp_path)
    yield shell
    shell.stop()


@pytest.fixture
def example(node, account, free_port):
    """Returns a function that finds the only block of a page that contains a text."""

    def find(page, text):
        [block] = [block for block in local_blocks(page, node, account, free_port) if text in block.text]
        return block

    return find
