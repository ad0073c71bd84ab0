"""Follows docs/product.md, compares every output, and checks what the page says without showing it."""

import contextlib
from pathlib import Path

import httpx
import pytest
import ratequeue
import readme
import terminal
from reader import Reader

CLAUDE = "anthropic/claude-sonnet-5-5"


def sh(reader: Reader, command: str, output: str) -> None:
    terminal.run(reader.shell, readme.Block(0, "sh", f"{command}\n"), readme.Block(0, "text", output))


@pytest.mark.slow
@pytest.mark.simulated
def test_the_product_runs(binary: Path, tmp_path: Path) -> None:
    with (
        contextlib.closing(Reader("docs/product.md", binary, tmp_path)) as reader,
        ratequeue.Client(reader.url("7600")) as client,
    ):
        for block, shown in reader.steps():
            if "reject_fraction" in block.text:
                # The outage resets the provider's counts.
                anthropic = httpx.get(f"{reader.url('8000')}/_accounts/anthropic", trust_env=False).json()
            reader.follow(block, shown)

        # Claude got only the requests that the caps allowed, and the invoices have its own count of their tokens.
        rows = list(client.daily_usage(prefix=CLAUDE))
        assert (anthropic["requests"], anthropic["rejected"]) == (sum(row["leases"] for row in rows), 0)
        for tokens in ("input", "output"):
            assert sum(row["billed"][tokens] for row in rows) == sum(each[tokens] for each in anthropic["charges"])
        # The cap has counted both models.
        sh(reader, "ratequeue resource usage tenant:acme", "... spend_per_month 500.00 1.094167 ...")

        for model, error, caller in [
            (CLAUDE, "lane", {"metadata": {"user": "bob"}}),
            (CLAUDE, "user", {"lane": "acme"}),
            ("openai/gpt-5", "no prices", {"lane": "acme", "metadata": {"user": "bob"}}),
        ]:
            with pytest.raises(ratequeue.ConfigurationError, match=error):
                client.acquire(model, load={"input": 1}, **caller).open()

        # A model that is added with only its prices has the same budgets.
        client.resources.put("openai/o3", {"prices": client.resources.get("openai/gpt-4o")["prices"]})
        with pytest.raises(ratequeue.ConfigurationError, match="lane"):
            client.acquire("openai/o3", load={"input": 1}).open()
        client.resources.delete("openai/o3")

        # The webhook's change, for a tenant without any spend. The plan outlasts the file, and has its own notice.
        client.resources.patch("tenant:initech", {"plan": "pro"})
        client.resources.set_usage("tenant:initech", {"spend_per_month": "400.00"})
        sh(reader, "ratequeue resource apply --check limits.yaml && ratequeue resource apply limits.yaml", "...")
        # A change of the template ends the reuse of its last scan.
        client.templates.patch("tenants", {"limits": {"spend_per_month": {"quota": "2.00"}}})
        sh(reader, "python3 notify.py", "tenant:initech has used 80%")

        # Claude is still down, but an exhausted user gets no answer from the fallback model.
        client.resources.set_usage("user:acme:cy", {"spend_per_day": "1.00"})
        sh(reader, "send acme cy 'chat?question=Hello'", '{"exhausted":"user:acme:cy"}')
