"""The recipes for tenants, for two concurrency limits and for a Celery backlog, with the real libraries."""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import celery
import openai
import plain_apis
import provider
import pytest
import recipes
from test_celery_broker import running
from waiting import eventually

import ratequeue

pytestmark = [pytest.mark.own_node, pytest.mark.filterwarnings("ignore")]

MESSAGES = [{"role": "user", "content": "Hi"}]


@pytest.fixture(autouse=True)
def shared_client(ratequeue_node, monkeypatch):
    monkeypatch.setenv("RATEQUEUE_URL", ratequeue_node.url)


@pytest.fixture
def account(mock, monkeypatch):
    account = provider.Account(mock, latency_s=0, token_s=0, output=20)
    monkeypatch.setenv("OPENAI_BASE_URL", f"{account.url}/v1")
    monkeypatch.setenv("OPENAI_API_KEY", "mock")
    return account


def test_only_the_exhausted_installation_waits(ratequeue_node):
    recipes.run_commands("A GitHub App", ratequeue_node)
    api = plain_apis.Installations()
    with plain_apis.serving(api) as url, ratequeue.options(timeout=0):
        full_name = recipes.run_program("A GitHub App", {"https://api.github.com": url})["full_name"]
        assert [full_name(1, "spent", "ann") for _ in range(3)] == ["Ann"] * 3
        with pytest.raises(ratequeue.Rejected) as rejection:
            full_name(1, "spent", "ann")
        assert [full_name(2, "other", "ann") for _ in range(10)] == ["Ann"] * 10
    assert rejection.value.retry_after > 2900
    assert {token: (each.left, each.rejected) for token, each in api.quotas.items()} == {
        "spent": (0, 0),
        "other": (4990, 0),
    }


def test_each_key_has_its_own_pace(ratequeue_node, client, account):
    recipes.run_commands("Tenants' own OpenAI keys", ratequeue_node)
    ask, quotas = recipes.run_program("Tenants' own OpenAI keys")["ask"], {"acme": 3, "globex": 5000}
    for tenant, quota in quotas.items():
        account.reset(limits={"requests": quota}, latency_s=0, token_s=0)
        ask(tenant, f"key-of-{tenant}", "Hi")
        assert account.counts()["last"]["headers"]["authorization"] == f"Bearer key-of-{tenant}"
    assert {tenant: client.stats(f"own/{tenant}/gpt-4o")["limits"]["rpm"]["pace"] for tenant in quotas} == quotas


def test_credit_is_spent_exactly_and_survives_a_top_up_and_a_restart(ratequeue_node, client, account, tmp_path):
    recipes.run_commands("Prepaid credit", ratequeue_node, tmp_path)
    account.reset(
        limits={"requests": 5000},
        latency_s=0,
        token_s=0,
        output=200,
        prices={"gpt-4o": {"input": "2.50", "output": "10"}},
    )
    sdk = ratequeue.wrap(openai.OpenAI(), "prepaid/{model}", lane="acme")

    def left():
        return client.resources.usage("credit:acme")["limits"]["balance"]["remaining"]

    def spend_all():
        for _ in range(100):
            sdk.chat.completions.create(model="gpt-4o", messages=[{"role": "user", "content": "abcd" * 4}])

    client.acquire("prepaid/gpt-4o", {"input": 1_990_000}, lane="acme").open().release()
    for credit in (5_000_000, 5_025_000):
        client.resources.patch("credit:acme", {"limits": {"balance": {"burst": credit}}})
        with pytest.raises(ratequeue.Rejected) as rejection:
            spend_all()
        ratequeue_node.kill()
        ratequeue_node.start()
        billed = 4_975_000 + round(sum(float(row["cost"]) for row in account.counts()["bill"]) * 1e6)
        # One more request would cost 2,010.
        assert (rejection.value.budget, left()) == ("credit:acme", credit - billed)
        assert 0 <= credit - billed < 2010

    with client.acquire("prepaid/gpt-4o", {"input": 1_000_000}, lane="globex") as lease:
        lease.report({"input": 4_000_000})
    # That has cost ten dollars, which a top-up pays first.
    client.resources.patch("credit:globex", {"limits": {"balance": {"burst": 11_000_000}}})
    assert client.resources.usage("credit:globex")["limits"]["balance"]["remaining"] == pytest.approx(1_000_000, abs=1)


def test_both_concurrency_limits_hold_and_a_slow_backlog_blocks_no_other_model(ratequeue_node, client, account):
    recipes.run_commands("Two concurrency limits", ratequeue_node)
    sdk = recipes.run_program("Two concurrency limits")["openai"]
    account.reset(latency_s=1, token_s=0, output=20)

    def ask(model):
        return sdk.chat.completions.create(model=model, messages=MESSAGES)

    def peak_until(calls):
        peak = 0
        while not all(each.done() for each in calls):
            peak = max(peak, account.counts()["active"])
            time.sleep(0.02)
        return peak

    with ThreadPoolExecutor(20) as pool:
        slow = [pool.submit(ask, "o3") for _ in range(12)]
        assert peak_until(slow[:1]) == 1
        others = [pool.submit(ask, model) for model in ["gpt-4o", "gpt-4o-mini"] * 3]
        assert peak_until(others) == 4
        assert client.stats("model-slots/o3")["queue_depth"] > 0
        assert peak_until(slow) == 1
    assert [each.exception() for each in slow + others] == [None] * 18


def test_a_task_with_many_recipients_passes_with_an_overdraft(ratequeue_node, client):
    bucket = {
        "kind": "rate",
        "quota": 100,
        "window_ms": 10_000,
        "algorithm": "token_bucket",
        "burst": 10,
        "overdraft": True,
    }
    client.resources.put("emails", {"limits": {"load_rate": bucket}})
    recipes.run_program("Any other task")["notify"](["ann@example.com"] * 100)
    with pytest.raises(ratequeue.Rejected) as rejection:
        client.acquire("emails", timeout=0).open()
    assert rejection.value.retry_after <= 9.1


def test_a_celery_backlog_does_not_delay_another_team(ratequeue_node, tmp_path_factory):
    heading, directory, backlog = "A backlog beside other teams", tmp_path_factory.mktemp("celery"), 40
    recipes.run_commands(heading, ratequeue_node)
    (directory / "evaluations.py").write_text(recipes.blocks(heading, "python")[0])
    socket, log = directory / "redis.sock", directory / "log"
    broker = f"redis+socket://{socket}"
    worker = [sys.executable, "-m", "celery", "-A", "evaluations", "worker", "-c", "3", "--without-mingle"]
    worker += ["--loglevel", "INFO", "--logfile", log]

    def started():
        return [line.split()[-1] for line in log.read_text().splitlines() if "evaluating for" in line]

    with ExitStack() as stack:
        stack.enter_context(
            running(["redis-server", "--port", "0", "--unixsocket", str(socket), "--save", ""], directory)
        )
        eventually("Redis listens", socket.exists, 30)
        app = stack.enter_context(celery.Celery("sender", broker=broker, set_as_current=False))
        for team in ["busy"] * backlog + ["quiet"]:
            app.send_task("evaluations.evaluate", [team])
        process = stack.enter_context(
            subprocess.Popen(worker, cwd=directory, env={**os.environ, "CELERY_BROKER_URL": broker})
        )
        stack.callback(process.terminate)
        eventually("all tasks have run", lambda: log.exists() and len(started()) > backlog, 180)
    teams, requeues = started(), log.read_text().count("retry: Retry in")
    print(f"{teams.index('quiet')} of {backlog} tasks started before the other team's, with {requeues} requeues")
    assert sorted(teams) == ["busy"] * backlog + ["quiet"]
    assert teams.index("quiet") < backlog / 4
    assert requeues <= backlog**2 / 2
