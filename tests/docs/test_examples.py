"""Runs the manual's examples against a real node, with the real SDKs and a mock provider on loopback.

The pages share one node and run in reading order, as do their `sh` and `python` blocks. A `text` or `json` block is the
expected output of the one before, with exact numbers, and a Python example that prints must be followed by one.
Building, installing and the clusters of the quickstart are left to scripts/readme.py in the system tier.
"""

import itertools
import os
import re
import sys
from pathlib import Path

import provider
import pytest
import readme

ROOT = Path(__file__).parents[2]
SETUP_LINE = re.compile(r"^(make |python3 -m venv |\. venv/|pip install |(export )?PATH=).*\n", re.MULTILINE)
PROVIDER_URL = re.compile(r"https://api\.(openai\.com|groq\.com/openai|github\.com)")
OUTPUT_KINDS = ("text", "json")

# The number of requests that each page sends to a provider.
PAGES = {
    "README.md": 1,
    "docs/quickstart.md": 0,
    "docs/concepts.md": 0,
    "docs/sharing.md": 0,
    "docs/budgets.md": 2,
    "docs/pace.md": 0,
    "docs/fast-grants.md": 0,
    "docs/recipes.md": 10,
    "docs/troubleshooting.md": 0,
    "docs/guarantees.md": 0,
    "docs/reference/input.md": 0,
}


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


def local_blocks(page, node, account, port):
    """The page's blocks up to its first cluster, with every address replaced by one of this test."""
    text = PROVIDER_URL.sub(account.url, (ROOT / page).read_text())
    text = text.replace("http://127.0.0.1:7600", node.url).replace("127.0.0.1:8787", f"127.0.0.1:{port}")
    blocks = list(itertools.takewhile(lambda block: "make cluster" not in block.text, readme.blocks(text)))
    for block in blocks:
        assert not re.search(r"https?://(?!127\.0\.0\.1:)", block.text), f"{page}:{block.line} names a remote host"
        block.text = SETUP_LINE.sub("", block.text)
    return [block for block in blocks if block.kind in ("sh", "python", *OUTPUT_KINDS)]


@pytest.mark.parametrize(("page", "requests"), PAGES.items())
def test_the_examples_run(page, requests, node, account, shell, free_port):
    blocks = local_blocks(page, node, account, free_port)
    assert blocks
    output = None
    for block, following in itertools.zip_longest(blocks, blocks[1:]):
        try:
            if block.kind in OUTPUT_KINDS:
                readme.check(block, output)
                continue
            output = shell.run(block)
        except readme.Wrong as error:
            pytest.fail(f"{page}:{block.line}: {error}", pytrace=False)
        if not following or following.kind not in OUTPUT_KINDS:
            assert "/problems/" not in output, f"{page}:{block.line} was rejected"
            assert block.kind != "python" or not output.strip(), f"{page}:{block.line} does not show its output"
    counts = account.counts()
    assert (counts["requests"], counts["rejected"], counts["proxied"]) == (requests, 0, 0)
