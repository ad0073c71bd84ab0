"""Reads the examples of the manual."""

import re
from pathlib import Path

import provider
import readme
from ratequeue.testing import Node

ROOT = Path(__file__).parents[2]
SETUP_LINE = re.compile(r"^(make |python3 -m venv |\. venv/|pip install |(export )?PATH=).*\n", re.MULTILINE)
PROVIDER_URL = re.compile(
    r"https://api\.(openai\.com|groq\.com/openai|github\.com|example\.com)|http://127\.0\.0\.1:8000"
)
CLUSTER_SECTION = re.compile(r"^```sh\nmake cluster.*?(?=^## |\Z)", re.MULTILINE | re.DOTALL)
OUTPUT_KINDS = ("text", "json")


def local_blocks(page: str, node: Node, account: provider.Account, port: int) -> list[readme.Block]:
    """The page's blocks outside sections that start a cluster, with every address replaced by one of this test."""
    # The port goes first, because the other addresses are random and could contain its digits.
    text = PROVIDER_URL.sub(account.url, (ROOT / page).read_text().replace("8787", str(port)))
    text = CLUSTER_SECTION.sub(lambda section: "\n" * section[0].count("\n"), text)
    text = text.replace("http://127.0.0.1:7600", node.url)
    blocks = readme.blocks(text)
    for block in blocks:
        # In nginx, a URL may name an upstream that the block defines.
        upstreams = re.findall(r"^upstream (\w+) {", block.text, re.MULTILINE) if block.kind == "nginx" else []
        hosts = re.findall(r"https?://(?!127\.0\.0\.1:)([^/\s]*)", block.text)
        assert set(hosts) <= set(upstreams), f"{page}:{block.line} names a remote host"
        block.text = SETUP_LINE.sub("", block.text)
    return [block for block in blocks if block.kind in ("sh", "python", *OUTPUT_KINDS)]
