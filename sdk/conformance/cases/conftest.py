"""The fixtures of a case. `worker` and `via` repeat it for each client or integration."""

import signal
from contextlib import ExitStack, closing

import nodes
import provider
import pytest
from driver.admin import Admin
from driver.client import Client
from driver.limited import INTEGRATIONS, LIBRARIES, Integration
from driver.scripted import Scripted
from driver.worker import PACKAGES, Worker
from ratequeue.testing import Node, ratequeue_node

__all__ = ["ratequeue_node"]

# Ending the tests ends their nodes and workers.
signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_generate_tests(metafunc):
    for fixture, mark, default in (("worker", "clients", PACKAGES), ("via", "integrations", (*LIBRARIES, "proxy"))):
        if fixture in metafunc.fixturenames and not is_parametrized(metafunc, fixture):
            given = metafunc.definition.get_closest_marker(mark)
            metafunc.parametrize(fixture, given.args if given else default, indirect=True)


def is_parametrized(metafunc, fixture):
    return any(fixture in mark.args[0] for mark in metafunc.definition.iter_markers("parametrize"))


@pytest.fixture(scope="session")
def shared_workers():
    """The workers that cases share, by name, because a start takes longer than most cases."""
    workers = {}
    yield workers
    for worker in workers.values():
        worker.kill()


@pytest.fixture
def lend_worker(request, shared_workers):
    def give_back(worker):
        try:
            worker.reset()
            shared_workers[worker.name] = worker
        except BaseException:
            worker.kill()
            raise

    def lend(name):
        fresh = request.node.get_closest_marker("fresh")
        # The Rust worker starts in a millisecond, and has no reset.
        if fresh or name == "rust":
            worker = Worker(name, fresh.kwargs if fresh else {})
            stack.callback(worker.kill)
        else:
            worker = shared_workers.pop(name, None) or Worker(name, {})
            stack.callback(give_back, worker)
        return worker

    with ExitStack() as stack:
        yield lend


@pytest.fixture
def worker(request, lend_worker):
    return lend_worker(request.param)


@pytest.fixture
def via(request, lend_worker):
    with ExitStack() as stack:
        yield Integration(request.param, lend_worker(INTEGRATIONS[request.param]), stack)


@pytest.fixture
def new_scripted():
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(Scripted()))


@pytest.fixture
def scripted(new_scripted):
    return new_scripted()


@pytest.fixture(scope="session")
def node(ratequeue_node):
    """A real node that the cases share."""
    with closing(Admin(ratequeue_node.url)) as admin:
        yield admin


@pytest.fixture
def own_process(tmp_path):
    """The process of `own_node`, which the case may kill, suspend and restart."""
    process = Node(tmp_path)
    process.start()
    yield process
    process.kill()


@pytest.fixture
def own_node(own_process):
    with closing(Admin(own_process.url)) as admin:
        yield admin


@pytest.fixture(scope="session")
def auth_node(tmp_path_factory):
    """A real node that requires API keys."""
    with nodes.with_auth(tmp_path_factory.mktemp("auth")) as node:
        yield node


@pytest.fixture(scope="session")
def auth_admin(auth_node):
    with closing(Admin(auth_node.url, auth_node.admin_key)) as admin:
        yield admin


@pytest.fixture(scope="session")
def tls_node(tmp_path_factory):
    """A real node that requires TLS."""
    with nodes.with_tls(tmp_path_factory.mktemp("tls")) as node:
        yield node


@pytest.fixture
def gateway(scripted, node):
    return scripted.gateway(node.url)


@pytest.fixture
def client(worker, node):
    return Client(worker, node.url)


@pytest.fixture(scope="session")
def mock_url():
    with provider.serving() as url:
        yield url


@pytest.fixture
def account(mock_url):
    """Creates an account of the mock provider from its settings. By default it generates 20 tokens at once."""
    return lambda **settings: provider.Account(mock_url, **{"output": 20, "latency_s": 0, "token_s": 0, **settings})
