"""With only ``install``, each framework takes one lease per request, and is charged the usage.
RateQueue's errors reach the program, at least as the cause of the framework's own.

Each function takes the provider's URL, and returns its ways of sending one request.
"""

import asyncio
import inspect
import time

import pytest
from budgets import CAP
from waiting import eventually

import ratequeue

pytestmark = pytest.mark.filterwarnings("ignore")
PROMPT = "abcd" * 10
MESSAGES = [{"role": "user", "content": PROMPT}]
GPT, CLAUDE, EMBEDDING = "gpt-4o", "claude-sonnet-5-5", "text-embedding-3-small"
ALL = ("blocking", "async", "stream", "async stream")
CASES = []


def framework(*modes):
    def register(function):
        CASES.extend(pytest.param(function, mode, id=f"{function.__name__}-{mode}") for mode in modes)
        return function

    return register


def ways(*functions):
    return dict(zip(ALL, functions))


def langchain(model):
    return {
        mode: (lambda method=method: method(PROMPT))
        for mode, method in ways(model.invoke, model.ainvoke, model.stream, model.astream).items()
    }


@framework(*ALL)
def langchain_openai(url):
    from langchain_openai import ChatOpenAI

    return langchain(ChatOpenAI(model=GPT, base_url=f"{url}/v1", api_key="mock"))


@framework(*ALL)
def langchain_anthropic(url):
    from langchain_anthropic import ChatAnthropic

    return langchain(ChatAnthropic(model=CLAUDE, base_url=url, api_key="mock"))


@framework("blocking", "async")
def langchain_embeddings(url):
    from langchain_openai import OpenAIEmbeddings

    # The length check would download a tokenizer.
    model = OpenAIEmbeddings(model=EMBEDDING, base_url=f"{url}/v1", api_key="mock", check_embedding_ctx_length=False)
    return ways(lambda: model.embed_query(PROMPT), lambda: model.aembed_query(PROMPT))


@framework(*ALL)
def llama_index(url):
    from llama_index.llms.openai import OpenAI

    model = OpenAI(model=GPT, api_base=f"{url}/v1", api_key="mock")
    methods = ways(model.complete, model.acomplete, model.stream_complete, model.astream_complete)
    return {mode: (lambda method=method: method(PROMPT)) for mode, method in methods.items()}


@framework("blocking", "async")
def llama_index_embeddings(url):
    from llama_index.embeddings.openai import OpenAIEmbedding

    # By default, this class retries any rate limit error for a minute, also RateQueue's timeouts.
    model = OpenAIEmbedding(model=EMBEDDING, api_base=f"{url}/v1", api_key="mock", max_retries=1)
    return ways(lambda: model.get_text_embedding(PROMPT), lambda: model.aget_text_embedding(PROMPT))


def pydantic_ai(model):
    from pydantic_ai import Agent

    agent = Agent(model)

    async def stream():
        async with agent.run_stream(PROMPT) as result:
            return await result.get_output()

    return ways(
        lambda: agent.run_sync(PROMPT),
        lambda: agent.run(PROMPT),
        lambda: agent.run_stream_sync(PROMPT).get_output(),
        stream,
    )


@framework(*ALL)
def pydantic_ai_openai(url):
    from pydantic_ai.models.openai import OpenAIChatModel
    from pydantic_ai.providers.openai import OpenAIProvider

    return pydantic_ai(OpenAIChatModel(GPT, provider=OpenAIProvider(base_url=f"{url}/v1", api_key="mock")))


@framework(*ALL)
def pydantic_ai_anthropic(url):
    from pydantic_ai.models.anthropic import AnthropicModel
    from pydantic_ai.providers.anthropic import AnthropicProvider

    return pydantic_ai(AnthropicModel(CLAUDE, provider=AnthropicProvider(base_url=url, api_key="mock")))


@framework("blocking", "async", "async stream")
def openai_agents(url):
    import agents
    import openai

    agents.set_tracing_disabled(True)
    model = agents.OpenAIResponsesModel(GPT, openai.AsyncOpenAI(base_url=f"{url}/v1", api_key="mock"))
    agent, runner = agents.Agent(name="test", model=model), agents.Runner

    async def stream():
        return runner.run_streamed(agent, PROMPT).stream_events()

    return ways(lambda: runner.run_sync(agent, PROMPT), lambda: runner.run(agent, PROMPT), None, stream)


def litellm(model, url, names=("completion", "acompletion"), prompt="messages", **more):
    import litellm

    litellm.telemetry = False
    blocking, asynchronous = (getattr(litellm, name) for name in names)
    arguments = {"model": model, prompt: MESSAGES, "api_base": url, "api_key": "mock", **more}
    return ways(
        lambda: blocking(**arguments),
        lambda: asynchronous(**arguments),
        lambda: blocking(**arguments, stream=True),
        lambda: asynchronous(**arguments, stream=True),
    )


@framework(*ALL)
def litellm_openai(url):
    return litellm(f"openai/{GPT}", f"{url}/v1")


@framework(*ALL)
def litellm_responses(url):
    return litellm(f"openai/{GPT}", f"{url}/v1", ("responses", "aresponses"), "input")


@framework(*ALL)
def litellm_anthropic(url):
    return litellm(f"anthropic/{CLAUDE}", url)


@framework(*ALL)
def litellm_gemini(url):
    return litellm("gemini/gemini-2.5-flash", f"{url}/v1beta")


async def finish(call, is_stream):
    result = call()
    result = await result if inspect.isawaitable(result) else result
    return [part async for part in result] if is_stream and hasattr(result, "__aiter__") else result


@pytest.mark.parametrize(("make", "mode"), CASES)
def test_leases_equal_requests(make, mode, setup):
    s = setup()
    # A template, so that a request whose model is not found goes uncounted.
    prefix = s.name.replace("/m", "")
    s.client.templates.put(prefix, {"limits": s.client.resources.get(s.name)["limits"]}, match=f"{prefix}:*")
    call = make(s.url)[mode]

    async def twice():
        return [await finish(call, "stream" in mode) for _ in range(2)]

    with ratequeue.install({s.url: prefix + ":{model}"}, client=s.client, timeout=5):
        if mode.startswith("async"):
            results = asyncio.run(twice())
        else:
            results = [list(call()) if mode == "stream" else call() for _ in range(2)]
    assert all(results)

    [s.name] = (each["name"] for each in s.client.resources.list(prefix=f"{prefix}:"))
    eventually("the leases are released", lambda: s.stats()["held"] == 0)
    assert s.account.counts()["requests"] == 2
    assert s.charged() == {"requests": 2, "input": 20, "output": 0 if "embeddings" in make.__name__ else 40}


def causes(error):
    while error:
        yield error
        error = error.__cause__ or error.__context__


@pytest.mark.parametrize("obstacle", ["timeout", "budget"])
@pytest.mark.parametrize(("make", "mode"), [case for case in CASES if "stream" not in case.values[1]])
def test_a_rejection_ends_the_call_with_its_cause(make, mode, obstacle, priced):
    s = priced(quota=1)
    if obstacle == "budget":
        s.client.resources.set_usage(s.budget, {"cap": CAP})
    else:
        s.client.resources.set_usage(s.name, {"requests": 1})
    call = make(s.url)[mode]

    began = time.monotonic()
    with ratequeue.install({s.url: s.name}, client=s.client, timeout=0.2), pytest.raises(Exception) as caught:  # noqa: PT011
        asyncio.run(finish(call, False)) if mode == "async" else call()
    assert time.monotonic() - began < 15
    own = next(each for each in causes(caught.value) if isinstance(each, ratequeue.RateQueueError))
    assert (own.code, own.budget) == (("limit-exceeded", s.budget) if obstacle == "budget" else ("wait-timeout", None))
    assert s.account.counts()["requests"] == 0
