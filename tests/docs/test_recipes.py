"""Runs the main recipes as workers do: in several processes, above their quota, and again after a restart."""

import time

import pytest
import ratequeue
import readme
from launcher import eventually
from manual import local_blocks

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

RECIPES = "docs/recipes.md"


def sh(shell, command):
    return shell.run(readme.Block(0, "sh", command))


def run_two_workers(shell, program, repeats):
    """Runs a program `repeats` times in each of two processes, and returns their output."""
    (shell.scratch / "worker.py").write_text(f"for _ in range({repeats}):\n    exec({program.text!r})\n")
    return sh(shell, "python3 worker.py & python3 worker.py; wait $!")


@pytest.mark.parametrize(
    ("page", "template", "program", "quota", "rejected_max"),
    [
        pytest.param("README.md", "openai", "ratequeue.install", {"requests": 13}, 0, id="readme"),
        # This provider counts max_tokens. A worker that starts at the quota learns that from one 429.
        pytest.param(RECIPES, "openai", "def summarize", {"tokens": 6_000}, 2, id="celery"),
        pytest.param(RECIPES, "anthropic", "wrap(Anthropic", {"requests": 13}, 0, id="wrap"),
    ],
)
def test_workers_keep_to_the_providers_quota(page, template, program, quota, rejected_max, example, account, shell):
    limits = {"requests": 500, "tokens": 90_000, "input": 60_000, "output": 30_000, **quota}
    # Away from api.openai.com, a client recognizes OpenAI's way of counting by its processing time header.
    account.reset(limits=limits, processing_ms=True, output=20, latency_s=0, token_s=0)
    shell.run(example(page, f"template create {template}"))
    for _start in range(2):
        run_two_workers(shell, example(page, program), repeats=5)
    counts = account.counts()
    assert counts["requests"] - counts["rejected"] == 20
    assert counts["rejected"] <= rejected_max


@pytest.mark.parametrize(
    ("page", "resource", "program", "repeats", "jobs", "per_second"),
    [
        pytest.param("README.md", "jobs", 'acquire("jobs")', 2, 24, 2, id="readme"),
        pytest.param(RECIPES, "emails", "def notify", 25, 50, 5, id="celery"),
    ],
)
def test_workers_share_the_rate_of_other_work(page, resource, program, repeats, jobs, per_second, example, shell):
    shell.run(example(page, f"resource create {resource}"))
    start = time.monotonic()
    output = run_two_workers(shell, example(page, program), repeats)
    assert time.monotonic() - start >= jobs / per_second - 1
    assert len(output.strip().splitlines()) == jobs


def test_a_ceiling_and_a_spending_cap_survive_a_restart_of_every_program(node, account, shell, free_port):
    blocks = local_blocks(RECIPES, node, account, free_port)
    for block in blocks:
        if block.kind in ("sh", "python"):
            shell.run(block)
    sh(shell, "ratequeue template create caps --match 'cap:*' --spend 1/month")
    sh(shell, "ratequeue template set openai --price input=10,output=10,cache_read=10 --budget 'cap:{lane=default}'")
    sh(shell, "ratequeue resource set cap:small --spend 0.001/month --create")
    for block in blocks:
        if block.kind == "python":
            shell.run(block)

    with ratequeue.Client(node.url) as client:
        for lane, too_many, budget in [("trial", 30_001, None), ("small", 101, "cap:small")]:
            with pytest.raises(ratequeue.LoadTooLarge) as rejection:
                client.acquire("openai/gpt-4o", load={"input": too_many}, lane=lane).open()
            assert rejection.value.budget == budget
            client.acquire("openai/gpt-4o", load={"input": too_many - 1}, lane=lane).open().release()


@pytest.mark.parametrize(("signal", "timeout"), [("KILL", 30), ("TERM", 0)])
def test_a_stopped_worker_frees_the_self_hosted_model(signal, timeout, example, node, account, shell):
    account.reset(limits={"requests": 500}, latency_s=60)
    shell.run(example(RECIPES, "resource create local-model"))
    (shell.scratch / "worker.py").write_text(example(RECIPES, '"local-model"').text)
    sh(shell, "python3 worker.py & first=$!; python3 worker.py & second=$!")
    eventually("both workers have sent a request", lambda: account.counts()["requests"] >= 2, every_s=0.1)

    with ratequeue.Client(node.url) as client:
        with client.try_acquire("local-model") as third:
            assert third is None
        sh(shell, f"kill -{signal} $first $second; wait $first $second || true")
        with client.acquire("local-model", timeout=timeout), client.acquire("local-model", timeout=timeout):
            pass


def test_a_lease_that_is_handed_over_outlives_its_process_and_a_restart(example, node, shell):
    first, last = example(RECIPES, "export/acquire"), example(RECIPES, "{lease}/release")
    shell.run(example(RECIPES, "resource create export"))
    assert "busy" not in shell.run(first)
    node.kill()
    node.start()
    assert "busy" in shell.run(first)
    with ratequeue.Client(node.url) as client:
        [lease] = client.leases("export")
        assert 7_000_000 < lease["expires_in_ms"] <= 7_200_000
    assert [shell.run(last).strip() for _retry in range(2)] == ["released"] * 2
    assert "busy" not in shell.run(first)
