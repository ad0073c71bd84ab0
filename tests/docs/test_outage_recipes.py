"""Runs the examples for a provider that is down, against a mock that responds to everything with 529."""

import provider
import pytest
import readme
import terminal
from manual import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

RECIPES = "docs/recipes.md"
OUTAGE_S = 10


def program_and_output(page, text):
    """The program keeps the providers' real hosts, so `install` has to find the mock through the SDKs' variables."""
    blocks = readme.blocks((ROOT / page).read_text())
    [index] = [index for index, block in enumerate(blocks) if text in block.text]
    return blocks[index : index + 2]


@pytest.mark.parametrize("framework", ["FallbackModel", "with_fallbacks"])
def test_the_fallback_model_answers(framework, example, node, account, shell):
    anthropic = provider.Account(account.url.rpartition("/")[0], reject_fraction=1, stray_status=529)
    shell.run(readme.Block(0, "sh", f"export ANTHROPIC_BASE_URL={anthropic.url}"))
    for template in ("openai", "anthropic"):
        shell.run(example(RECIPES, f"template create {template}"))
    terminal.run(shell, *program_and_output("docs/clients/frameworks.md", framework))
    assert provider.grants(node.url, "anthropic/*") == anthropic.counts()["requests"] > 0
    assert provider.grants(node.url, "openai/*") == account.counts()["requests"] == 1


def test_a_batch_outlasts_an_outage_only_with_its_timeout(example, account, shell):
    outage = {"reject_fraction": 1, "stray_status": 529, "latency_s": 0, "token_s": 0}
    program, output = program_and_output("docs/clients/providers.md", "asyncio.gather")
    shell.run(example(RECIPES, "template create anthropic"))
    account.reset(**outage, strays_s=[0, OUTAGE_S])
    terminal.run(shell, program, output)
    assert account.counts()["requests"] > 20

    account.reset(**outage)
    program.text = program.text.replace(', timeout="10m"', "")
    with pytest.raises(readme.Wrong, match="OverloadedError"):
        shell.run(program)
