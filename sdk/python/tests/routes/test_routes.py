"""Every POST route of the providers' SDKs that takes a model is classified. ``check.sh frameworks`` installs the newest SDKs.

A route that ``providers.json`` does not know reserves no tokens, so a batch of its requests passes every token limit and
budget. When this test fails, add the route to ``generate`` or ``embed`` there, or to ``WITHOUT_PROMPT`` with the reason.
If it makes a model work and need not name that model, also add it to ``starts``.
"""

import ast
import functools
import importlib.util
import re
from pathlib import Path

import pytest

from ratequeue._providers import profiles
from ratequeue._providers.request import ProviderRequest

SDKS = {"openai": "openai", "anthropic": "anthropic", "gemini": "google.genai"}
KNOWN = {
    "openai": {"/chat/completions", "/responses", "/embeddings", "/decisions"},
    "anthropic": {"/v1/messages", "/v1/messages/count_tokens"},
    "gemini": {"{}:generateContent", "{}:batchEmbedContents", "/{}/interactions"},
}
"""Routes that the scan must find. Otherwise the layout of an SDK has changed."""
WITHOUT_PROMPT = {
    "openai": {
        "counts tokens, or is free": "/moderations /responses/input_tokens",
        "stores a definition": "/agents /agents/{} /assistants /assistants/{} /audio/voices",
        "starts work whose usage is not in the response": (
            "/fine_tuning/jobs /realtime/calls/{}/accept /realtime/sessions /threads/runs /threads/{}/runs /videos"
        ),
        "its text does not predict its usage": (
            "/audio/speech /audio/transcriptions /audio/translations /images/edits /images/generations /images/variations"
        ),
    },
    "anthropic": {
        "counts tokens, or is free": "/v1/messages/count_tokens",
        "stores a definition": "/v1/agents /v1/agents/{}",
        "starts work whose usage is not in the response": "/v1/dreams",
    },
    "gemini": {
        "counts tokens, or is free": "{}:computeTokens {}:countTokens",
        "stores a definition": "cachedContents",
        "starts work whose usage is not in the response": (
            "batchPredictionJobs {}:asyncBatchEmbedContent {}:batchGenerateContent {}:predictLongRunning"
        ),
    },
}
"""The routes that take a lease without tokens, by reason."""


def text_of(node):
    """Returns the path in an expression, with ``{}`` for each variable and without its query."""
    if isinstance(node, ast.Call):  # "...".format_map(...) or path_template("...")
        return text_of(node.func.value if isinstance(node.func, ast.Attribute) else next(iter(node.args), None))
    if isinstance(node, ast.JoinedStr):
        return "".join(text_of(part) or "{}" for part in node.values)
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return re.sub(r"\{\w*\}", "{}", node.value).partition("?")[0]
    return None


def posted_paths(function):
    """Yields the paths to which a function posts, in the styles of the SDKs' three code generators."""
    nodes = list(ast.walk(function))
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        method, keywords = getattr(call.func, "attr", ""), {each.arg: each.value for each in call.keywords}
        if method == "_post":
            yield text_of(call.args[0])
        elif text_of(keywords.get("method")) == "POST":
            yield text_of(keywords.get("path"))
        elif "request" in method and call.args and text_of(call.args[0]) == "post":
            assignments = (node for node in nodes if isinstance(node, ast.Assign))
            paths = (each.value for each in assignments if ast.unparse(each.targets[0]) in ("path", "endpoint_url"))
            yield from (text_of(each) for path in paths for each in ast.walk(path) if isinstance(each, ast.Constant))


@functools.cache
def posted_routes(package):
    """Returns all POST routes of an SDK, and those that take a model."""
    routes, routes_with_model = set(), set()
    for file in Path(importlib.util.find_spec(package).origin).parent.rglob("*.py"):
        source = file.read_text()
        if "tests" in file.parts[-4:] or not re.search(r"""_post\(|["'](post|POST)["']""", source):
            continue
        functions = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.FunctionDef)]
        # The parameters of a function may be declared only by its overloads, which have the same name.
        with_model = {
            each.name for each in functions if any(getattr(n, "arg", "") == "model" for n in ast.walk(each.args))
        }
        for function in functions:
            paths = {path for path in posted_paths(function) if path and re.search("[a-z]", path)}
            routes |= paths
            if function.name in with_model:
                routes_with_model |= paths
    return routes, routes_with_model


def has_prompt(provider, route):
    url = "http://127.0.0.1/" + route.replace("{}", "x").lstrip("/")
    return ProviderRequest(profiles.named(provider), "POST", url, b"{}").has_prompt


@pytest.mark.parametrize("provider", SDKS)
def test_each_route_with_a_model_is_classified(provider):
    _, routes = posted_routes(SDKS[provider])
    assert routes >= KNOWN[provider]
    exempt = {route for group in WITHOUT_PROMPT[provider].values() for route in group.split()}
    assert sorted(route for route in routes - exempt if not has_prompt(provider, route)) == []


@pytest.mark.parametrize("provider", SDKS)
def test_each_endpoint_that_starts_work_is_a_route(provider):
    """After an SDK has renamed such a route, its requests would be sent without a lease."""
    routes, _ = posted_routes(SDKS[provider])
    endings = profiles.data()["formats"][provider]["starts"]
    assert [ending for ending in endings if not any(f"/{route}".endswith(ending) for route in routes)] == []
