"""Runs the manual's examples against a real node, with the real SDKs and a mock provider on loopback.

Each page starts with an empty node, and runs its `sh` and `python` blocks in order. A `text` or `json` block is the
expected output of the one before, with exact numbers, and a Python example that prints must be followed by one.
terminal.py has the waits, and the parts of an output that may vary.
Building, installing and the local clusters are left to scripts/readme.py in the system tier.
"""

import itertools
import re

import pytest
import readme
import terminal
from manual import OUTPUT_KINDS, ROOT, local_blocks

# The number of requests that each page sends to a provider.
PAGES = {
    "README.md": 1,
    "docs/concepts.md": 0,
    "docs/sharing.md": 0,
    "docs/budgets.md": 2,
    "docs/costs.md": 0,
    "docs/pace.md": 0,
    "docs/fast-grants.md": 0,
    "docs/recipes.md": 15,
    "docs/troubleshooting.md": 0,
    "docs/guarantees.md": 0,
    "docs/reference/api-resources.md": 0,
    "docs/reference/input.md": 0,
    "docs/clients/command-line.md": 0,
    "docs/clients/providers.md": 21,
    "docs/clients/python.md": 5,
    "docs/clients/outages.md": 0,
    "docs/clients/protocol.md": 0,
    "sdk/python/README.md": 1,
}
# This page has `ratequeue acquire` forward a signal, by a system call that the simulator does not see.
ON_THE_REAL_CLOCK = {"docs/clients/command-line.md"}


@pytest.mark.parametrize(
    ("page", "requests"),
    [pytest.param(*each, marks=[pytest.mark.simulated] * (each[0] not in ON_THE_REAL_CLOCK)) for each in PAGES.items()],
)
def test_the_examples_run(page, requests, node, account, shell, free_port):
    blocks = local_blocks(page, node, account, free_port)
    assert blocks
    assert blocks[0].kind not in OUTPUT_KINDS
    for block, following in itertools.zip_longest(blocks, blocks[1:]):
        shown = following if following and following.kind in OUTPUT_KINDS else None
        if block.kind in OUTPUT_KINDS:
            assert not shown, f"{page}:{following.line} is the output of nothing"
            continue
        try:
            output = terminal.run(shell, block, shown)
        except readme.Wrong as error:
            pytest.fail(f"{page}:{block.line}: {error}", pytrace=False)
        if not shown:
            assert "/problems/" not in output, f"{page}:{block.line} was rejected"
            assert block.kind != "python" or not output.strip(), f"{page}:{block.line} does not show its output"
    counts = account.counts()
    assert (counts["requests"], counts["rejected"], counts["proxied"]) == (requests, 0, 0)


def test_pages_that_create_the_same_name_define_it_alike():
    """A reader may follow all pages on one node, and skip a command whose resource already exists."""
    defined = {}
    for page in [*PAGES, "docs/clients/typescript.md", "sdk/typescript/README.md"]:
        for name, flags in re.findall(r"^ratequeue (\w+ create \S+)(.*)", (ROOT / page).read_text(), re.MULTILINE):
            assert defined.setdefault(name, flags) == flags, f"{page}: {name}"
