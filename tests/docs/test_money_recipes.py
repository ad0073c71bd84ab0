"""Checks what the pages on budgets promise beyond the output of their examples."""

import dataclasses
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import provider
import pytest
import ratequeue
import readme
from manual import ROOT
from openai import OpenAI
from ratequeue.testing import Node

Example = Callable[[str, str], readme.Block]

BUDGETS = "docs/budgets.md"
RECIPES = "docs/recipes.md"


@pytest.fixture
def tenants(example: Example, shell: readme.Shell) -> None:
    """Creates the template `tenants`, with a cap of 100.00, and the priced model `paid/gpt-4o`."""
    shell.run(example(BUDGETS, "template create tenants"))


def gpt(model: str, prompt: int = 2_000, cached: int = 0, tier: str | None = "default") -> dict[str, object]:
    usage = {"prompt_tokens": prompt, "completion_tokens": 200, "prompt_tokens_details": {"cached_tokens": cached}}
    return {"model": model, "service_tier": tier, "choices": [], "usage": usage}


def claude(**extra: object) -> dict[str, object]:
    usage = {"input_tokens": 2_000, "output_tokens": 200, **extra}
    return {"type": "message", "model": "claude-sonnet-4-5-20250929", "content": [], "usage": usage}


# Each lane's response, its spend and the estimated part. The amounts follow from the providers' price lists.
PRICED = {
    "dated-name": (gpt("gpt-4o-2024-08-06"), 7_000, 0),
    "cache": (gpt("gpt-4o", cached=1_600, tier=None), 5_000, 0),
    "longest-prompt-at-the-base-price": (gpt("gpt-5.4", 272_000), 683_000, 0),
    "long-prompt": (gpt("gpt-5.4", 300_000), 1_504_500, 0),
    "flex": (gpt("gpt-5", tier="flex"), 2_250, 0),
    "priority": (gpt("gpt-5", tier="priority"), 9_000, 0),
    "unknown-tier": (gpt("gpt-5", tier="scale"), 45_000, 45_000),
    "unknown-model": (gpt("in-house"), 45_000, 45_000),
    "any-region": (claude(inference_geo="global"), 9_000, 0),
    "unknown-region": (claude(inference_geo="us"), 45_000, 45_000),
    "searches": (claude(server_tool_use={"web_search_requests": 2}), 29_000, 0),
    "cache-writes": (claude(cache_creation_input_tokens=1_000, cache_read_input_tokens=10_000), 15_750, 0),
}
SEND = """
from anthropic import Anthropic

claude = ratequeue.wrap(Anthropic(), "metered/{model}", cost=cost)
for lane, model in requests:
    with ratequeue.options(lane=lane):
        api = claude.messages if model.startswith("claude") else openai.chat.completions
        api.create(model=model, messages=[{"role": "user", "content": "Hello"}], max_tokens=200)
"""


@pytest.mark.usefixtures("tenants")
def test_the_cost_function_bills_the_list_price_or_an_estimate(
    example: Example, shell: readme.Shell, node: Node, account: provider.Account
) -> None:
    account.reset(script=[{"status": 200, "body": body} for body, *_ in PRICED.values()], latency_s=0)
    shell.run(example(RECIPES, "template create metered"))
    program = example(RECIPES, "cost=cost")
    definitions = program.text.partition("with ratequeue.options")[0]
    requests = [(lane, body["model"]) for lane, (body, *_) in PRICED.items()]
    shell.run(dataclasses.replace(program, text=f"{definitions}requests = {requests}{SEND}"))

    with ratequeue.Client(node.url) as client:
        billed = {row["lane"]: (row["spend"], row.get("estimated_spend", 0)) for row in client.daily_usage()}
        assert billed == {lane: (spend, estimated) for lane, (_, spend, estimated) in PRICED.items()}
        for lane, (spend, _) in billed.items():
            assert client.resources.usage(f"tenant:{lane}")["limits"]["spend_per_month"]["used"] == spend


@pytest.mark.usefixtures("tenants")
def test_the_prices_of_audio_apply_as_the_page_says(
    example: Example, shell: readme.Shell, node: Node, account: provider.Account
) -> None:
    transcript = {"text": "Hello", "usage": {"type": "duration", "seconds": 60}}
    account.reset(script=[{"status": 200, "body": transcript}, {"status": 200, "body": {}}], latency_s=0)
    shell.run(example(BUDGETS, "cat > models.yaml"))
    shell.run(example(BUDGETS, "paid/whisper-1"))
    with ratequeue.Client(node.url) as client, OpenAI(base_url=f"{account.url}/v1", api_key="test") as unlimited:
        audio = ratequeue.wrap(unlimited, "paid/{model}", client=client, lane="acme").audio
        audio.transcriptions.create(model="whisper-1", file=("a.wav", b"audio"))
        audio.speech.create(model="tts-1", voice="alloy", input="a" * 1_000)
        with pytest.raises(ratequeue.ConfigurationError, match="price"):
            audio.speech.create(model="tts-1-hd", voice="alloy", input="a")
        billed = {row["resource"]: (row["spend"], row.get("estimated_spend", 0)) for row in client.daily_usage()}
    assert billed == {"paid/whisper-1": (6_000, 0), "paid/tts-1": (15_000, 0)}


def notify_script() -> readme.Block:
    [script] = [block for block in readme.blocks((ROOT / "docs/product.md").read_text()) if "notices.db" in block.text]
    return script


@pytest.mark.usefixtures("tenants")
def test_each_tenant_gets_one_notice_from_80_percent(shell: readme.Shell, node: Node) -> None:
    script = notify_script()
    # More than a page of the template's stats, and all fuller than the tenant that has just reached 80 %.
    spent = {f"tenant:t{n}": "99.00" for n in range(1_001)} | {"tenant:at": "80.00", "tenant:below": "79.99"}
    with ratequeue.Client(node.url) as client, ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda name: client.resources.set_usage(name, {"spend_per_month": spent[name]}), spent))

    notified = Counter(line.split()[0] for line in shell.run(script).strip().splitlines())
    assert notified == Counter(spent.keys() - {"tenant:below"})
    assert not shell.run(script).strip()


@pytest.mark.usefixtures("tenants")
def test_a_tenant_with_a_new_cap_gets_another_notice(shell: readme.Shell, node: Node) -> None:
    script = notify_script()
    with ratequeue.Client(node.url) as client:
        client.resources.set_usage("tenant:acme", {"spend_per_month": "90.00"})
    assert shell.run(script).strip() == "tenant:acme has used 90%"
    # A change of the template also ends the reuse of its last scan.
    shell.run(readme.Block(0, "sh", "ratequeue template set tenants --spend 112.50/month"))
    assert shell.run(script).strip() == "tenant:acme has used 80%"


@pytest.mark.simulated
def test_a_renewal_lifts_the_cap_of_only_that_customer(example: Example, shell: readme.Shell, node: Node) -> None:
    shell.run(example(RECIPES, "cat > credit.yaml"))
    with ratequeue.Client(node.url) as client:

        def can_spend_four_dollars(lane: str) -> bool:
            with client.try_acquire("prepaid/gpt-4o", load={"input": 1_600_000}, lane=lane) as lease:
                return lease is not None

        # Without this, the preset's pace would reject the requests.
        client.resources.put("prepaid/gpt-4o", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}})
        assert [can_spend_four_dollars(lane) for lane in ("acme", "acme", "globex")] == [True, False, True]
        shell.run(example(RECIPES, '{"balance": 0}'))
        assert [can_spend_four_dollars(lane) for lane in ("acme", "acme", "globex")] == [True, False, False]


@pytest.mark.slow
@pytest.mark.simulated
@pytest.mark.usefixtures("tenants")
@pytest.mark.parametrize(("output", "served", "spend"), [(20, 100, 20_300), (4_000, 3, 120_009)])
def test_a_burst_ends_as_the_page_says(
    output: int, served: int, spend: int, node: Node, account: provider.Account
) -> None:
    account.reset(limits={"requests": 100_000}, output=output, latency_s=0.2, token_s=0)
    with ratequeue.Client(node.url) as client:
        client.resources.set_usage("tenant:acme", {"spend_per_month": "99.90"})
        client.resources.put("paid/gpt-4o", {"limits": {"slots": {"kind": "concurrency", "quota": 100}}})
        unlimited = OpenAI(base_url=f"{account.url}/v1", api_key="test")
        openai = ratequeue.wrap(unlimited, "paid/{model}", client=client, lane="acme")

        def is_served(_number: int) -> bool:
            try:
                openai.chat.completions.create(
                    model="gpt-4o", messages=[{"role": "user", "content": "Hi"}], max_tokens=4_000
                )
            except ratequeue.Rejected:
                return False
            return True

        with ThreadPoolExecutor(100) as threads:
            assert sum(threads.map(is_served, range(100))) == served
        assert client.resources.usage("tenant:acme")["limits"]["spend_per_month"]["used"] == 99_900_000 + spend


def test_doctor_names_the_fallback_that_an_old_file_removes(example: Example, shell: readme.Shell, node: Node) -> None:
    def sh(command: str) -> str:
        return shell.run(readme.Block(0, "sh", command))

    shell.run(example(BUDGETS, "template create tenants"))
    # This is how a stored definition of an earlier release reads.
    shell.run(example(BUDGETS, "budgets=tenant:{lane=default}"))
    shown = example("docs/operating/upgrade.md", "tenant:default is in use")
    readme.check(dataclasses.replace(shown, text=f"...{shown.text.strip()}..."), sh("ratequeue doctor || true"))

    shell.run(example(BUDGETS, "cat > models.yaml"))
    with ratequeue.Client(node.url) as client:
        with pytest.raises(ratequeue.ConfigurationError, match="lane"):
            client.acquire("paid/gpt-4o", load={"input": 1}).open()
        client.acquire("paid/gpt-4o", load={"input": 1}, lane="default").open().release()
