"""Reads the examples of the manual."""

import itertools
import re
from pathlib import Path

import provider
import readme
from ratequeue.testing import Node

ROOT = Path(__file__).parents[2]
SETUP_LINE = re.compile(r"^(make |python3 -m venv |\. venv/|pip install |(export )?PATH=).*\n", re.MULTILINE)
PROVIDER_URL = re.compile(r"https://api\.(openai\.com|groq\.com/openai|github\.com)|http://127\.0\.0\.1:8000")
OUTPUT_KINDS = ("text", "json")


def local_blocks(page: str, node: Node, account: provider.Account, port: int) -> list[readme.Block]:
    """The page's blocks up to its first cluster, with every address replaced by one of this test."""
    text = PROVIDER_URL.sub(account.url, (ROOT / page).read_text())
    text = text.replace("http://127.0.0.1:7600", node.url).replace("8787", str(port))
    blocks = list(itertools.takewhile(lambda block: "make cluster" not in block.text, readme.blocks(text)))
    for block in blocks:
        assert not re.search(r"https?://(?!127\.0\.0\.1:)", block.text), f"{page}:{block.line} names a remote host"
        block.text = SETUP_LINE.sub("", block.text)
    return [block for block in blocks if block.kind in ("sh", "python", *OUTPUT_KINDS)]
