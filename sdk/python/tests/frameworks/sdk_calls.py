"""One request through each Python SDK, with its default retries and timeouts.

Each function takes a ``Call``, and returns the SDK's result. The names are those of the rows in ``sdk_table.py``.
"""

import functools
import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import bedrock
import httpx
import httpx2

KEY = "mock"
PROMPT = "abcd" * 5
MESSAGES = [{"role": "user", "content": PROMPT}]
MAX_TOKENS = 500
CALLS = {}


@dataclass
class Call:
    url: str
    model: str
    stream: bool
    is_async: bool
    client: str
    """RateQueue's client."""
    wrap: Callable[[Any], Any]
    """For any client other than ``wrap``, it returns its argument."""

    @property
    def chat(self):
        return {"model": self.model, "messages": MESSAGES, "max_tokens": MAX_TOKENS}

    def client_class(self, module, name):
        return getattr(module, "Async" * self.is_async + name)

    def httpx_client(self, module=httpx):
        """For the SDKs that ``wrap`` does not accept itself. None selects the SDK's default."""
        return self.wrap(self.client_class(module, "Client")()) if self.client == "wrap" else None


def sdk(row, **arguments):
    def register(function):
        CALLS[row] = functools.partial(function, **arguments)
        return function

    return register


def openai_client(call):
    import openai

    return call.wrap(call.client_class(openai, "OpenAI")(api_key=KEY, base_url=f"{call.url}/v1"))


@sdk("openai")
def openai_chat(call):
    return openai_client(call).chat.completions.create(**call.chat, stream=call.stream)


@sdk("openai-responses")
def openai_responses(call):
    return openai_client(call).responses.create(model=call.model, input=PROMPT, stream=call.stream)


@sdk("openai-azure")
def openai_azure(call):
    import openai

    client = call.client_class(openai, "AzureOpenAI")(api_key=KEY, azure_endpoint=call.url, api_version="2024-10-21")
    return call.wrap(client).chat.completions.create(**call.chat, stream=call.stream)


def claude(call, name, path="", **settings):
    import anthropic

    client = call.client_class(anthropic, name)(base_url=call.url + path, **settings)
    return call.wrap(client).messages.create(**call.chat, stream=call.stream)


@sdk("anthropic")
def anthropic_api(call):
    return claude(call, "Anthropic", api_key=KEY)


@sdk("anthropic-bedrock")
def anthropic_bedrock(call):
    # The proxy would invalidate a signature.
    signed = {"aws_access_key": bedrock.KEY, "aws_secret_key": bedrock.SECRET}
    keys = {"api_key": KEY} if call.client == "proxy" else signed
    return claude(call, "AnthropicBedrock", aws_region=bedrock.REGION, **keys)


@sdk("anthropic-vertex")
def anthropic_vertex(call):
    return claude(call, "AnthropicVertex", "/v1", region="us-east5", project_id="p", access_token=KEY)


_google_clients = []
"""A client closes its connections when it is collected, even during a stream."""


def google_client(call, vertex):
    from google import genai
    from google.oauth2.credentials import Credentials

    account = {"project": "p", "location": "us-central1", "credentials": Credentials(KEY)}
    settings = account if vertex else {"api_key": KEY}
    _google_clients[:] = [call.wrap(genai.Client(vertexai=vertex, http_options={"base_url": call.url}, **settings))]
    return _google_clients[0].aio if call.is_async else _google_clients[0]


@sdk("google", vertex=False)
@sdk("google-vertex", vertex=True)
def google_generate(call, vertex):
    models = google_client(call, vertex).models
    generate = models.generate_content_stream if call.stream else models.generate_content
    return generate(model=call.model, contents=PROMPT)


@sdk("google-interactions", vertex=False)
@sdk("google-vertex-interactions", vertex=True)
def google_interactions(call, vertex):
    return google_client(call, vertex).interactions.create(model=call.model, input=PROMPT, stream=call.stream)


@sdk("groq")
def groq_chat(call):
    import groq

    client = call.client_class(groq, "Groq")(api_key=KEY, base_url=call.url, http_client=call.httpx_client())
    return client.chat.completions.create(**call.chat, stream=call.stream)


@sdk("cerebras")
def cerebras_chat(call):
    import cerebras.cloud.sdk

    make = call.client_class(cerebras.cloud.sdk, "Cerebras")
    client = make(api_key=KEY, base_url=call.url, http_client=call.httpx_client(httpx2), warm_tcp_connection=False)
    return client.chat.completions.create(**call.chat, stream=call.stream)


def mistral_method(call, part, whole, stream):
    from mistralai.client import Mistral

    client = Mistral(api_key=KEY, server_url=call.url, **{"async_" * call.is_async + "client": call.httpx_client()})
    return getattr(part(client), (stream if call.stream else whole) + "_async" * call.is_async)


@sdk("mistral")
def mistral_chat(call):
    return mistral_method(call, lambda client: client.chat, "complete", "stream")(**call.chat)


@sdk("mistral-fim")
def mistral_fim(call):
    return mistral_method(call, lambda client: client.fim, "complete", "stream")(model=call.model, prompt=PROMPT)


@sdk("mistral-conversations")
def mistral_conversations(call):
    start = mistral_method(call, lambda client: client.beta.conversations, "start", "start_stream")
    return start(model=call.model, inputs=PROMPT)


@sdk("cohere", name="ClientV2", prompt={"messages": MESSAGES})
@sdk("cohere-v1", name="Client", prompt={"message": PROMPT})
def cohere_chat(call, name, prompt):
    import cohere

    client = call.client_class(cohere, name)(api_key=KEY, base_url=call.url, httpx_client=call.httpx_client())
    return (client.chat_stream if call.stream else client.chat)(model=call.model, **prompt)


@sdk("azure-inference")
def azure_inference(call):
    import azure.ai.inference.aio
    import requests
    from azure.core.credentials import AzureKeyCredential

    module = azure.ai.inference.aio if call.is_async else azure.ai.inference
    session = {"session": call.wrap(requests.Session())} if call.client == "wrap" else {}
    client = module.ChatCompletionsClient(f"{call.url}/models", AzureKeyCredential(KEY), **session)
    return client.complete(**call.chat, stream=call.stream)


def boto3_client(call):
    import boto3
    import botocore.config

    if call.client != "proxy":
        return bedrock.boto3_client(call.url)

    # The proxy would invalidate a signature, and boto3 itself sends an API key only over HTTPS.
    def authorize(request, **_):
        request.headers["Authorization"] = f"Bearer {KEY}"

    config = botocore.config.Config(signature_version=botocore.UNSIGNED, region_name=bedrock.REGION)
    client = boto3.Session().client("bedrock-runtime", endpoint_url=call.url, config=config)
    client.meta.events.register("before-send", authorize)
    return client


@sdk("boto3-converse")
def boto3_converse(call):
    client = boto3_client(call)
    request = {"modelId": call.model, "messages": [{"role": "user", "content": [{"text": PROMPT}]}]}
    return client.converse_stream(**request)["stream"] if call.stream else client.converse(**request)


@sdk("boto3-invoke")
def boto3_invoke(call):
    client = boto3_client(call)
    body = {"anthropic_version": "bedrock-2023-05-31", "messages": MESSAGES, "max_tokens": MAX_TOKENS}
    request = {"modelId": call.model, "body": json.dumps(body)}
    if call.stream:
        return client.invoke_model_with_response_stream(**request)["body"]
    return client.invoke_model(**request)["body"].read()
