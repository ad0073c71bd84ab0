"""The credentials and settings of the SDK clients in a ``wrap_pool``."""

import json

import anthropic
import httpx2
import openai
import pytest
from test_wrap import SDKS, chat
from test_wrap_pool import BROKEN, pooled

import ratequeue


def test_a_token_provider_that_raises_moves_the_request_on(setup, caplog):
    def no_token():
        raise RuntimeError("secret")

    east, plain = setup(), setup()
    azure = openai.AzureOpenAI(azure_ad_token_provider=no_token, azure_endpoint=east.url, api_version="1")
    with ratequeue.wrap_pool(
        {east.name: azure, plain.name: SDKS["openai"].make(plain.url)}, client=east.client
    ) as pool:
        assert chat(pool, False).usage
    assert caplog.messages == [f"deployment {east.name} failed (RuntimeError)"]


@pytest.mark.parametrize("options", [{}, {"isolate": False}])
def test_the_credentials_of_an_http_client_stay_with_their_origin(options, setup):
    isolate = not options
    first, second = setup(script=[BROKEN]), setup()
    second.url = second.url.replace("127.0.0.1", "localhost")
    headers = {"Helicone-Auth": "only-1", "traceparent": "00-1"}
    with (
        httpx2.Client(headers=headers, params={"sig": "only-2"}, cookies={"a": "only-3"}, auth=("a", "b")) as http,
        pooled(first, second, **options) as pool,
    ):
        chat(pool.with_options(http_client=http), False)
    own, other = (each.account.counts()["last"] for each in (first, second))
    assert [json.dumps(each).count("only-") for each in (own, other)] == [3, 0 if isolate else 3]
    assert other["headers"]["authorization"] == ("Bearer mock" if isolate else own["headers"]["authorization"])
    assert other["headers"]["traceparent"] == "00-1"


@pytest.mark.parametrize("name", ["config", "profile", "workspace_id", "a_later_setting"])
def test_only_known_settings_reach_another_origin(name, setup):
    received = []

    class Recording(anthropic.Anthropic):
        def copy(self, **changes):
            if "timeout" in changes:
                received.append(changes)
            return super().copy(http_client=changes.get("http_client"))

    first, second = setup(), setup()
    second.url = second.url.replace("127.0.0.1", "localhost")
    with pooled(first, second, make=lambda url: Recording(api_key="mock", base_url=url)) as pool:
        pool.with_options(timeout=9, **{name: "only"})
    assert received == [{"timeout": 9, name: "only"}, {"timeout": 9}]


def test_an_assigned_key_applies_to_the_first_deployment(setup):
    first, second = setup(script=[BROKEN]), setup()
    with pooled(first, second) as pool:
        pool.api_key = "rotated"
        chat(pool.with_options(timeout=30), False)
    sent = [each.account.counts()["last"]["headers"]["authorization"] for each in (first, second)]
    assert sent == ["Bearer rotated", "Bearer mock"]
