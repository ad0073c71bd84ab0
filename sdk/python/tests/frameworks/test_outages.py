"""While a provider fails every request, a program reaches its fallback model as it does without RateQueue.

Thirty chats arrive, one a second. A framework's variants mostly wait, so they run at the same time, in one process.
"""

import contextlib
import functools
import itertools
import statistics
from typing import NamedTuple

import provider
import proxies
import pytest
from programs import Program

import ratequeue

LANGUAGES = {"pydantic-ai": "python", "langchain": "python", "vercel": "typescript"}
CHATS = 30
ADDED_S = 3
GIVE_UP_S = 30
HUNG_S = 180
TIMEOUT_S = 1
ATTEMPTS = 3
"""Of each of these SDKs, by default."""
QUOTAS = {"rpm": 1000, "itpm": 450_000, "otpm": 90_000}


class Variant(NamedTuple):
    framework: str
    status: int
    client: str
    """One of "without", "install", "proxy", and "timeout" for ``install`` with a short timeout."""
    quotas: str = "open"

    @property
    def name(self):
        return "-".join(map(str, self))

    @property
    def baseline(self):
        return Variant(self.framework, self.status, "without")


STATUSES = (529, 503)
LIMITED = [
    *itertools.starmap(Variant, itertools.product(LANGUAGES, STATUSES, ["install"], ["open", "quotas"])),
    *itertools.starmap(Variant, itertools.product(["langchain"], STATUSES, ["proxy"], ["open", "quotas"])),
    *(Variant(framework, 529, "timeout") for framework in LANGUAGES),
]


def prepare(variant, stack, node, client, mock):
    """Returns the variant for its worker, and the account of the failing provider."""
    failing = provider.Account(mock, reject_fraction=1, stray_status=variant.status)
    primary, fallback = failing.url, provider.Account(mock, output=20, latency_s=0.05, token_s=0).url
    resources = {primary: f"{variant.name}/claude", fallback: f"{variant.name}/gpt"}
    client.resources.put(
        resources[primary], ratequeue.presets.anthropic(**QUOTAS if variant.quotas == "quotas" else {})
    )
    client.resources.put(resources[fallback], ratequeue.presets.openai())
    if variant.client == "proxy":
        primary, fallback = (
            stack.enter_context(proxies.proxy(upstream=url, url=node.url, resource=name))[0]
            for url, name in resources.items()
        )
    install = resources if variant.client in ("install", "timeout") else None
    timeout_s = TIMEOUT_S if variant.client == "timeout" else None
    return {"primary": primary, "fallback": fallback, "install": install, "timeout_s": timeout_s}, failing


@pytest.fixture(scope="module")
def played(request, shared_node, mock):
    """Returns the chats of a variant, and the number of requests that its failing provider has received."""

    @functools.cache
    def play(framework):
        tests = [item for item in request.session.items if item.module is request.module]
        limited = [each for test in tests if (each := test.callspec.params["variant"]).framework == framework]
        variants = [*{each.baseline for each in limited}, *limited]
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(ratequeue.Client(shared_node.url))
            described, accounts = zip(*(prepare(each, stack, shared_node, client, mock) for each in variants))
            program = stack.enter_context(Program(LANGUAGES[framework], "outage", shared_node))
            job = {"framework": framework, "give_up_s": GIVE_UP_S}
            # The first chat of a process loads further modules.
            program.run({**job, "variants": described[:1], "chats": 1}, HUNG_S)
            result = program.run({**job, "variants": described, "chats": CHATS}, HUNG_S)
        return dict(zip(variants, zip(result["chats"], (account.counts()["requests"] for account in accounts))))

    return lambda variant: play(variant.framework)[variant]


def answered(chats):
    return sorted(chat["seconds"] for chat in chats if chat["answer"].startswith("abc "))


@pytest.mark.parametrize("variant", LIMITED, ids=lambda variant: variant.name)
def test_95_percent_of_the_chats_reach_the_fallback_in_time(variant, played, shared_node):
    chats, sent = played(variant)
    usual, _ = played(variant.baseline)
    baseline = answered(usual)
    assert len(baseline) == CHATS, {chat["answer"] for chat in usual}
    usual_s, seconds = statistics.median(baseline), answered(chats)
    bound_s = usual_s + (ATTEMPTS * TIMEOUT_S if variant.client == "timeout" else ADDED_S)
    in_time = sum(each <= bound_s for each in seconds)
    assert seconds, chats
    print(
        f"{variant.name}: {len(seconds)} answered, {in_time} in time, median {statistics.median(seconds):.1f} s, "
        f"longest {seconds[-1]:.1f} s, {sent} requests; without RateQueue {usual_s:.1f} s and {baseline[-1]:.1f} s"
    )
    assert in_time >= 0.95 * CHATS, chats
    assert provider.grants(shared_node.url, f"{variant.name}/claude") == sent > 0
