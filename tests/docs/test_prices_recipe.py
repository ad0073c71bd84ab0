"""Compares the spend under the recipe's prices with the catalog's own calculation."""

import math

import pytest
import ratequeue
import readme
from genai_prices import Usage, calc_price
from manual import ROOT
from openai import OpenAI

BILLED = {
    "gpt-4o": {"input": 1_201, "cache_read": 4_096, "output": 333},
    "text-embedding-3-small": {"input": 7_777, "output": 0},
    "claude-sonnet-4-5": {"input": 57, "cache_read": 901, "cache_write": 203, "cache_write_1h": 503, "output": 411},
}


def catalog_spend(model, billed):
    tokens = {f"{part}_tokens": count for part, count in billed.items()}
    # The catalog counts cached tokens as a part of the input.
    tokens["input_tokens"] = sum(billed.values()) - billed["output"]
    # It also counts one-hour writes as a part of all writes.
    tokens["cache_write_tokens"] = billed.get("cache_write", 0) + billed.get("cache_write_1h", 0)
    provider = "anthropic" if model.startswith("claude") else "openai"
    return math.ceil(calc_price(Usage(**tokens), model, provider_id=provider).total_price * 1_000_000)


def test_a_tenant_is_charged_the_catalogs_price_and_keeps_its_spend_after_an_update(node, account, shell):
    section = (ROOT / "docs/recipes.md").read_text().partition("## Prices from a catalog")[2]
    script, apply = readme.blocks(section)[:2]
    shell.run(script)
    expected = 0
    with ratequeue.Client(node.url) as client:
        for model, billed in BILLED.items():
            shell.run(apply)
            load = {"input": billed["input"], "output": billed["output"]}
            with client.acquire(f"priced/{model}", load=load, lane="acme") as lease:
                lease.report(load, billed=billed)
            expected += catalog_spend(model, billed)
            assert client.stats("tenant:acme")["limits"]["spend_per_month"]["used"] == expected
        # A transcription names its model in a form, not in JSON.
        unlimited = OpenAI(base_url=f"{account.url}/v1", api_key="test")
        audio = ratequeue.wrap(unlimited, "priced/{model}", client=client, lane="acme").audio
        with pytest.raises(ratequeue.NotFound):
            audio.transcriptions.create(model="whisper-1", file=("a.wav", b"audio"))
    assert account.counts()["requests"] == 0
