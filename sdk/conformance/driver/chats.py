"""Requests to the mock provider, and replies for its script. A token is four bytes of text."""

from __future__ import annotations

import json
from typing import Any

from . import Json

OPENAI = "/v1/chat/completions"
ANTHROPIC = "/v1/messages"
AZURE = "/openai/deployments/m/chat/completions"
CLOSED_PORT = "http://127.0.0.1:2"
"""A provider that refuses connections, on a port that `fetch` allows."""
FORM_TYPE = {"content-type": "multipart/form-data; boundary=b"}


def chat(tokens: int = 10, **fields: Any) -> Json:
    """Returns a request for the model `m`, with a prompt of this many tokens."""
    return {"model": "m", "messages": [{"role": "user", "content": "abcd" * tokens}], **fields}


CHAT = chat(max_tokens=500)
"""A client first estimates its output as 200 tokens. Without a script, the mock generates 20."""


def form(model: str = "m", size: int = 4) -> str:
    """Returns a multipart form with a model, and a file of `size` bytes."""
    part = "--b\r\nContent-Disposition: form-data; name="
    return f'{part}"model"\r\n\r\n{model}\r\n{part}"file"; filename="a.wav"\r\n\r\n{"x" * size}\r\n--b--\r\n'


def usage(prompt: int, completion: int, **fields: Any) -> Json:
    """Returns a body or an event that reports OpenAI's usage."""
    return {"usage": {"prompt_tokens": prompt, "completion_tokens": completion, **fields}}


def text(tokens: int) -> Json:
    """Returns an event of a chat stream."""
    return {"choices": [{"delta": {"content": "abcd" * tokens}}]}


def message_start(input_tokens: int, **fields: Any) -> Json:
    """Returns the first event of Anthropic's stream, which reports the input."""
    return {"type": "message_start", "message": {"usage": {"input_tokens": input_tokens, **fields}}}


def reply(body: Any, status: int = 200, headers: Json | None = None) -> Json:
    return {"status": status, "headers": headers or {}, "body": body}


def encoded(*events: Json) -> str:
    return "".join(f"data: {json.dumps(event)}\n\n" for event in events)


def stream(*events: Json, headers: Json | None = None) -> Json:
    head = {"status": 200, "headers": {"content-type": "text/event-stream", **(headers or {})}}
    return {**head, "chunks": [{"text": encoded(*events)}]}


def open_stream(*events: Json, headers: Json | None = None) -> Json:
    """Returns a stream that stays open after its events, so its request holds the lease."""
    return {**stream(*events, headers=headers), "end": "hang"}
