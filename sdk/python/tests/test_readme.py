"""Runs the README's examples in order, with the real OpenAI SDK against the mock provider."""

from __future__ import annotations

import ast
import asyncio
import inspect
import re
from pathlib import Path
from typing import Any

import provider
import pytest

import ratequeue
from ratequeue.testing import Node

README = (Path(__file__).parents[1] / "README.md").read_text()


def test_the_examples_run(own_node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    names: dict[str, Any] = {}
    with provider.running() as account:
        monkeypatch.setenv("RATEQUEUE_URL", own_node.url)
        monkeypatch.setenv("OPENAI_BASE_URL", f"{account.url}/v1")
        monkeypatch.setenv("OPENAI_API_KEY", "test")
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        for block in re.findall(r"^```python\n(.*?)^```", README, re.DOTALL | re.MULTILINE):
            result = eval(compile(block, "README.md", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
            if inspect.iscoroutine(result):
                asyncio.run(result)
        names["summarise"]("x" * 300)
        for name in ("openai_client", "plain"):
            names[name].close()
        assert account.counts()["requests"] == 6

    with ratequeue.Client() as client:
        assert client.stats("openai/gpt-4o")["held"] == 0
