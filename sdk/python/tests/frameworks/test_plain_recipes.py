"""The manual's recipes for plain APIs complete every job above their quota, with the real client libraries."""

from __future__ import annotations

import asyncio
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import github
import plain_apis
import pytest
import requests
from slack_sdk.http_retry.builtin_async_handlers import AsyncRateLimitErrorRetryHandler
from slack_sdk.web.async_client import AsyncWebClient

import ratequeue
from ratequeue.testing import Node, find_binary

RECIPES = Path(__file__).parents[4] / "docs/recipes.md"

pytestmark = [pytest.mark.own_node, pytest.mark.filterwarnings("ignore")]


def create(node: Node, name: str) -> None:
    """Runs the recipe's commands for a resource."""
    commands = re.findall(rf"^ratequeue (resource \w+ {name} .*)", RECIPES.read_text(), re.MULTILINE)
    assert commands
    for command in commands:
        subprocess.run([find_binary(), *shlex.split(command), "--url", node.url], check=True)


def read_user(url: str) -> Any:
    # Without the library's own pacing and retries, which would hide a rejection.
    api = github.Github(base_url=url, auth=github.Auth.Token("test"), retry=None, seconds_between_requests=None)
    return api.get_user("ann")


def test_github_requests_wait_for_a_reset_that_is_over_a_minute_away(
    ratequeue_node: Node, client: ratequeue.Client
) -> None:
    create(ratequeue_node, "github")
    api = plain_apis.GitHub(left=15, reset_in=65)
    with plain_apis.serving(api) as url, ratequeue.install({url: "github"}, provider="github", client=client):
        logins = [read_user(url).login for _ in range(40)]
    assert (logins, api.rejected, api.left) == (["ann"] * 40, 0, 5000 - 25)


def test_github_polls_do_not_use_the_quota(ratequeue_node: Node, client: ratequeue.Client) -> None:
    create(ratequeue_node, "github")
    api, options = plain_apis.GitHub(left=5, reset_in=3000), {"provider": "github", "client": client, "timeout": 0}
    with plain_apis.serving(api) as url, ratequeue.install({url: "github"}, **options):
        user = read_user(url)
        assert not any(user.update() for _ in range(30))
        for _ in range(4):
            read_user(url)
        with pytest.raises(ratequeue.Rejected):
            read_user(url)
    assert (api.left, api.rejected) == (0, 0)


def test_slack_calls_wait_for_the_next_minute(ratequeue_node: Node, client: ratequeue.Client) -> None:
    create(ratequeue_node, "slack")

    async def call_all(url: str) -> list[Any]:
        slack = AsyncWebClient("test", base_url=f"{url}/api/", retry_handlers=[AsyncRateLimitErrorRetryHandler()])
        return await asyncio.gather(*(slack.conversations_list() for _ in range(30)))

    api = plain_apis.Slack()
    with plain_apis.serving(api) as url, ratequeue.install({url: "slack"}, client=client):
        assert [reply["ok"] for reply in asyncio.run(call_all(url))] == [True] * 30
    assert len(api.accepted) == 30


def test_a_strict_api_never_blocks_its_client(ratequeue_node: Node, client: ratequeue.Client) -> None:
    create(ratequeue_node, "filings")

    def work(url: str) -> list[int]:
        with requests.Session() as session:
            return [session.get(url).status_code for _ in range(8)]

    serving = plain_apis.serving(plain_apis.Strict(), connect_s=0.08)
    with serving as url, ratequeue.install({url: "filings"}, client=client), ThreadPoolExecutor(8) as workers:
        assert list(workers.map(work, [url] * 8)) == [[200] * 8] * 8
