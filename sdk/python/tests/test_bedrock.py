"""Bedrock through ``AnthropicBedrock`` and boto3, and credentials that age in the queue."""

import asyncio
import os
import time
from contextlib import closing, nullcontext

import anthropic
import bedrock
import openai
import pytest
import requests
from test_wrap import CHAT, ONE_CALL, PATH, chat, close, done, drain

import ratequeue
from ratequeue._wrap import signing

KINDS = [anthropic.AnthropicBedrock, anthropic.AsyncAnthropicBedrock]
ARN = "arn:aws:bedrock:us-east-1:1:inference-profile/us.anthropic.claude-v1:0"


@pytest.fixture(autouse=True)
def no_credential_lookups(monkeypatch):
    for name in [each for each in os.environ if each.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in bedrock.ENVIRONMENT.items():
        monkeypatch.setenv(name, value)


def claude(kind, url):
    return kind(aws_access_key=bedrock.KEY, aws_secret_key=bedrock.SECRET, aws_region=bedrock.REGION, base_url=url)


def send(kind, how, s, stream=False, before=lambda: None, **options):
    async def run():
        original = claude(kind, s.url)
        with s.install(**options) if how == "install" else nullcontext():
            client = original if how == "install" else s.wrap(original, **options).with_options(timeout=30)
            before()
            try:
                result = await done(client.messages.create(**CHAT, stream=stream))
                return await drain(result) if stream else result.usage
            finally:
                await close(client)

    return asyncio.run(run())


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("how", ["wrap", "install"])
@pytest.mark.parametrize("stream", [False, True])
def test_claude_is_charged_its_usage(kind, how, stream, setup):
    s = setup(script=[bedrock.REPLIES["invoke_model_with_response_stream" if stream else "invoke_model"]])
    assert send(kind, how, s, stream)
    assert s.charged() == ONE_CALL


@pytest.mark.simulated
@pytest.mark.parametrize("how", ["wrap", "install"])
def test_a_queue_timeout_is_not_retried(how, setup):
    s = setup()
    s.client.resources.pause(s.name)
    with pytest.raises(ratequeue.WaitTimeout):
        send(anthropic.AnthropicBedrock, how, s, timeout=0.02)


@pytest.mark.parametrize("operation", bedrock.REPLIES)
def test_boto3_is_charged_its_usage_under_the_preset(operation, setup):
    s = setup(script=[bedrock.REPLIES[operation]])
    prefix = s.name.removesuffix("m")
    preset = ratequeue.presets.bedrock(tpm=90_000)
    limits = {**preset["limits"], **s.client.resources.get(s.name)["limits"]}
    s.name = prefix + ARN
    s.client.resources.put(s.name, {**preset, "limits": limits})
    with (
        closing(bedrock.boto3_client(s.url)) as client,
        ratequeue.install({s.url: prefix + "{model}"}, client=s.client),
    ):
        assert bedrock.call(client, operation, ARN)
    assert s.charged().items() >= ONE_CALL.items()


def test_a_pool_of_regions_fails_over(setup):
    east, west = setup(script=[{"status": 403}]), setup(script=[bedrock.REPLIES["invoke_model"]])
    clients = {s.name.replace("/m", "/{model}"): claude(anthropic.AnthropicBedrock, s.url) for s in (east, west)}
    with ratequeue.wrap_pool(clients, client=east.client) as pool:
        assert pool.messages.create(**CHAT).usage
    assert west.charged() == ONE_CALL


@pytest.mark.simulated
@pytest.mark.parametrize(
    ("kind", "how"), [*((kind, how) for kind in KINDS for how in ("wrap", "install")), (None, "boto3")]
)
def test_a_request_is_signed_after_its_wait(kind, how, setup, monkeypatch):
    monkeypatch.setattr(signing, "STALE_AFTER", 0)
    s, began = setup(script=[bedrock.REPLIES["invoke_model"]]), []

    def pause(_):
        # This runs after the SDK has signed. A signature's time has whole seconds.
        began.append(time.time())
        s.client.resources.pause(s.name, 1.1)

    if how == "boto3":
        with closing(bedrock.boto3_client(s.url)) as client, s.install(lane=pause):
            bedrock.call(client, "invoke_model", "m")
    else:
        send(kind, how, s, lane=pause)
    assert bedrock.signed_at(s) > began[0]
    assert s.charged() == ONE_CALL


def test_a_signature_goes_only_to_its_own_request(setup, monkeypatch):
    monkeypatch.setattr(signing, "STALE_AFTER", 0)
    s, other = setup(script=[bedrock.REPLIES["invoke_model"]]), setup()

    def count_tokens(_):
        requests.post(other.url + PATH, json=CHAT, headers={"authorization": "own"})
        return {"input": 1}

    with closing(bedrock.boto3_client(s.url)) as client, s.install(load=count_tokens), other.install():
        bedrock.call(client, "invoke_model", "m")
    assert other.account.counts()["last"]["headers"]["authorization"] == "own"


@pytest.mark.simulated
@pytest.mark.parametrize("waits", [True, False])
def test_a_token_that_is_rejected_after_a_wait_is_fetched_again(waits, setup, monkeypatch):
    monkeypatch.setattr(signing, "STALE_AFTER", 0.2 if waits else 60)
    s, tokens = setup(script=[{"status": 401}]), iter(["old", "new"])
    azure = openai.AzureOpenAI(azure_endpoint=s.url, api_version="1", azure_ad_token_provider=lambda: next(tokens))

    def pause_once(request):
        if request.headers["authorization"] == "Bearer old":
            s.client.resources.pause(s.name, 0.4)

    with (
        s.wrap(azure, lane=pause_once) as client,
        nullcontext() if waits else pytest.raises(openai.AuthenticationError),
    ):
        chat(client, False)
    assert s.account.counts()["last"]["headers"]["authorization"] == ("Bearer new" if waits else "Bearer old")
