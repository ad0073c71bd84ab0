"""The table of `install`: which entry limits a URL, and how installations and wrappers combine."""

import pytest
from driver.chats import CHAT, CLOSED_PORT, OPENAI
from driver.client import Client
from driver.installed import Installed
from driver.limited import LIBRARIES
from driver.meters import COUNTERS
from driver.worker import Failure

# `requests` stands for the hook of urllib3.
pytestmark = [pytest.mark.simulated, pytest.mark.integrations(*LIBRARIES, "requests")]

ONE_CALL = {"leases": 1, "input": 10, "output": 20}


@pytest.fixture
def client(via, node):
    return Client(via.worker, node.url)


def leases(node, *names):
    return [node.charged(name)["leases"] for name in names]


def test_the_longest_prefix_wins_by_origin_and_whole_segments(via, client, node, account, mock_url):
    short, long, base = node.create(limits=COUNTERS), node.create(limits=COUNTERS), account().url
    table = {base.replace("http", "HTTP") + "/": short, base + "/v%31/chat": long, CLOSED_PORT: "missing"}
    http = Installed(via, client, table, provider="openai")
    for url, expected in (
        (base + OPENAI, [0, 1]),
        (base + "/v1/chatter", [1, 1]),
        (base, [2, 1]),
        (base + "x" + OPENAI, [2, 1]),
        (mock_url + "/other", [2, 1]),
    ):
        assert (http.status(url, CHAT), leases(node, short, long)) == (200, expected), url


def test_a_second_call_replaces_only_the_same_url(via, client, node, account):
    first, second, other = names = [node.create(limits=COUNTERS) for _ in range(3)]
    a, b = account().url, account().url
    older = Installed(via, client, {a: first, b: other})
    newer = Installed(via, client, {a + "/": second})

    def leases_after_both():
        assert [older.status(url + OPENAI, CHAT) for url in (a, b)] == [200, 200]
        return leases(node, *names)

    assert leases_after_both() == [0, 1, 1]
    older.uninstall()
    assert leases_after_both() == [0, 2, 1]
    newer.uninstall()
    assert leases_after_both() == [0, 2, 1]


def test_a_variable_that_is_set_after_install_is_followed_unless_its_url_is_exempt(via, client, node, account):
    name, url = node.create(limits=COUNTERS), account().url
    # The provider's host is only a key of the table.
    http = Installed(via, client, {"https://api.openai.com": name})
    via.worker.set_variables(OPENAI_BASE_URL=f"{url}/v1")
    assert http.status(url + OPENAI, CHAT) == 200
    Installed(via, client, {url: None})
    assert http.status(url + OPENAI, CHAT) == 200
    assert node.charged(name) == ONE_CALL


def test_a_wrapped_client_takes_one_lease_per_resource_and_its_settings_win(via, client, node, account):
    same, other, url = node.create(limits=COUNTERS), node.create(limits=COUNTERS), account().url
    Installed(via, client, {url: same}, lane="installed")
    assert via.limit(client, same, url, lane="own").status(OPENAI, CHAT) == 200
    assert (node.charged(same), node.stats(same)["lanes"].keys() - {"default"}) == (ONE_CALL, {"own"})
    assert via.limit(client, other, url).status(OPENAI, CHAT) == 200
    assert node.charged(same) == {limit: 2 * units for limit, units in ONE_CALL.items()}
    assert node.charged(other) == ONE_CALL


@pytest.mark.integrations(*LIBRARIES)
def test_requests_to_the_cluster_are_never_limited(via, client, node):
    name = node.create(limits={"leases": COUNTERS["leases"]})
    Installed(via, client, {node.url: "missing"})
    client.acquire(name, timeout_ms=0).leave()
    assert client.call("resources.stats", name)["limits"]["leases"]["used"] == 1


@pytest.mark.integrations(*LIBRARIES)
def test_an_invalid_table_is_rejected_without_quoting_a_credential(via, client):
    urls = ["127.0.0.1:2", "http://127.0.0.1:port", f"{CLOSED_PORT}/*"]
    urls += [f"{CLOSED_PORT}?key=secret", "http://user:secret@127.0.0.1:2"]
    others = [{}, CLOSED_PORT, {CLOSED_PORT: "a b"}, {CLOSED_PORT: {}}, {CLOSED_PORT: "r", f"{CLOSED_PORT}/": "s"}]
    for table in [{url: "r"} for url in urls] + others:
        with pytest.raises(Failure, match="ConfigurationError") as raised:
            Installed(via, client, table)
        assert "secret" not in raised.value["message"]
