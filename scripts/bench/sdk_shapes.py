"""The requests of sdk_calls.py and the provider's responses: a fixed list, and others that a seed draws."""

from __future__ import annotations

import base64
import json
import math
import random
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, get_args

Json = dict[str, Any]
Api = Literal["openai", "anthropic", "embeddings"]
Reply = Literal["whole", "stream", "quiet-stream", "usage-stream"]

WORDS = ["the", "quick", "brown", "fox", "jumps", "over", "a", "lazy", "dog", "42", '"quoted"', "lines\nof", "code(x)"]
FOREIGN_WORDS = ["größer", "déjà", "лимит", "очередь", "速率限制", "キュー", "🙂"]
MODELS = {"openai": "gpt-bench", "anthropic": "claude-bench", "embeddings": "gpt-bench"}
TOOLS_MAX, TOOL_BYTES, AGENT_STEP_BYTES = 50, 800, 2300
OUTPUT_MAX = 4096
IDS_PER_INPUT = 250


@dataclass(frozen=True)
class Exchange:
    """The arguments of one SDK call, the response, and the usage that the response reports."""

    api: Api
    request: Json
    response: Json | list[Json]
    """A list has the events of a stream."""
    input: int
    output: int


def text(size: int, seed: int = 0, words: list[str] = WORDS) -> str:
    return " ".join(random.Random(seed).choices(words, k=size // 2))[:size]


def short(size: int, api: Api) -> Json:
    return {"messages": [{"role": "user", "content": "Hello"}]}


def document(size: int, api: Api) -> Json:
    """Returns one long message that is not ASCII."""
    return {"messages": [{"role": "user", "content": text(size // 2, words=FOREIGN_WORDS)}]}


def history(size: int, api: Api) -> Json:
    """Returns many short messages."""
    turns = range(size // 300 * 2 + 1)
    return {"messages": [{"role": "assistant" if n % 2 else "user", "content": text(120, n)} for n in turns]}


def image(size: int, api: Api) -> Json:
    data = base64.b64encode(random.Random(0).randbytes(size * 3 // 4)).decode()
    part = {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{data}"}}
    if api == "anthropic":
        part = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": data}}
    return {"messages": [{"role": "user", "content": [{"type": "text", "text": "What is this?"}, part]}]}


def agent(size: int, api: Api) -> Json:
    """Returns the definitions of tools, and a history of their calls."""
    messages: list[Json] = [{"role": "user", "content": text(500)}]
    tool_count = min(size // 2 // TOOL_BYTES, TOOLS_MAX)
    for n in range((size - tool_count * TOOL_BYTES) // AGENT_STEP_BYTES):
        said, result, arguments = text(300, n), text(1500, n), {"field_0": text(100, n)}
        if api == "anthropic":
            use = {"type": "tool_use", "id": f"t{n}", "name": "tool_1", "input": arguments}
            returned = {"type": "tool_result", "tool_use_id": f"t{n}", "content": result}
            messages.append({"role": "assistant", "content": [{"type": "text", "text": said}, use]})
            messages.append({"role": "user", "content": [returned]})
        else:
            function = {"name": "tool_1", "arguments": json.dumps(arguments)}
            calls = [{"id": f"t{n}", "type": "function", "function": function}]
            messages.append({"role": "assistant", "content": said, "tool_calls": calls})
            messages.append({"role": "tool", "tool_call_id": f"t{n}", "content": result})
    fields = {f"field_{n}": {"type": "string", "description": text(50, n)} for n in range(6)}
    schema = {"type": "object", "properties": fields, "required": list(fields)[:2]}
    tools = [{"name": f"tool_{n}", "description": text(150, n)} for n in range(tool_count)]
    if api == "anthropic":
        return {"messages": messages, "tools": [{**tool, "input_schema": schema} for tool in tools]}
    functions = [{"type": "function", "function": {**tool, "parameters": schema}} for tool in tools]
    return {"messages": messages, "tools": functions}


@dataclass(frozen=True)
class Chat:
    api: Api = "openai"
    prompt: Callable[[int, Api], Json] = short
    size: int = 0
    """The prompt's approximate size in bytes."""
    reply: Reply = "whole"
    """The caller of a quiet stream does not ask for its usage. A usage stream has a total in each chunk."""
    output: int = 20
    """The reply's tokens. A stream has one in each chunk."""
    gzip: bool = False

    def __str__(self) -> str:
        parts: list[object] = [self.api, self.prompt.__name__, self.size and f"{self.size // 1000}kb"]
        parts += [] if (self.reply, self.output) == (Chat.reply, Chat.output) else [self.reply, self.output]
        return "-".join(str(part) for part in [*parts, self.gzip and "gzip"] if part)

    def exchange(self) -> Exchange:
        request = {"model": MODELS[self.api], "max_tokens": OUTPUT_MAX, **self.prompt(self.size, self.api)}
        if self.reply != "whole":
            request["stream"] = True
        if self.api == "openai" and self.reply in ("stream", "usage-stream"):
            request["stream_options"] = {"include_usage": True}
        tokens = 1000 if self.prompt is image else 10 + self.size // 4
        response = self._anthropic(tokens) if self.api == "anthropic" else self._openai(tokens)
        return Exchange(self.api, request, response, tokens, self.output)

    def _openai(self, tokens: int) -> Json | list[Json]:
        def usage(output: int) -> Json:
            return {"prompt_tokens": tokens, "completion_tokens": output, "total_tokens": tokens + output}

        def chunk(n: int) -> Json:
            choice = {"index": 0, "delta": {"content": f" w{n}"}, "logprobs": None, "finish_reason": None}
            return {**head, "choices": [choice], "usage": usage(n) if self.reply == "usage-stream" else None}

        head = {"id": "chatcmpl-0123456789abcdefghij", "created": 1, "model": MODELS[self.api]}
        if self.reply == "whole":
            message = {"role": "assistant", "content": text(4 * self.output)}
            choices = [{"index": 0, "message": message, "finish_reason": "stop"}]
            return {**head, "object": "chat.completion", "choices": choices, "usage": usage(self.output)}
        head["object"] = "chat.completion.chunk"
        return [*map(chunk, range(self.output)), {**head, "choices": [], "usage": usage(self.output)}]

    def _anthropic(self, tokens: int) -> Json | list[Json]:
        head = {"id": "msg_1", "type": "message", "role": "assistant", "model": MODELS[self.api]}
        if self.reply == "whole":
            content = [{"type": "text", "text": text(4 * self.output)}]
            usage = {"input_tokens": tokens, "output_tokens": self.output}
            return {**head, "content": content, "stop_reason": "end_turn", "usage": usage}
        message: Json = {**head, "content": [], "usage": {"input_tokens": tokens, "output_tokens": 1}}
        deltas = ({"type": "text_delta", "text": f" w{n}"} for n in range(self.output))
        return [
            {"type": "message_start", "message": message},
            {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
            *({"type": "content_block_delta", "index": 0, "delta": delta} for delta in deltas),
            {"type": "content_block_stop", "index": 0},
            {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": self.output}},
            {"type": "message_stop"},
        ]


@dataclass(frozen=True)
class Embeddings:
    count: int
    inputs: Literal["texts", "ids"] = "texts"
    encoding: Literal["base64", "float"] = "base64"
    dimensions: int = 1536
    gzip: bool = False

    def __str__(self) -> str:
        return f"embed-{self.count}x{self.dimensions}-{self.inputs}-{self.encoding}" + "-gzip" * self.gzip

    def exchange(self) -> Exchange:
        pick, has_ids = random.Random(0), self.inputs == "ids"
        ids = range(100_000)
        inputs = [pick.choices(ids, k=IDS_PER_INPUT) if has_ids else text(200, n) for n in range(self.count)]
        request: Json = {"model": MODELS["embeddings"], "input": inputs}
        # These repeat further apart than gzip looks back.
        vectors: list[Any] = [[round(pick.gauss(0, 0.03), 9) for _ in range(self.dimensions)] for _ in range(32)]
        if self.encoding == "float":
            request["encoding_format"] = "float"
        else:
            vectors = [base64.b64encode(struct.pack(f"<{len(each)}f", *each)).decode() for each in vectors]
        data = [{"object": "embedding", "index": n, "embedding": vectors[n % len(vectors)]} for n in range(self.count)]
        tokens = self.count * (IDS_PER_INPUT if has_ids else 50)
        usage = {"prompt_tokens": tokens, "total_tokens": tokens}
        response = {"object": "list", "data": data, "model": request["model"], "usage": usage}
        return Exchange("embeddings", request, response, tokens, 0)


Shape = Chat | Embeddings

SHORT_CHATS = (Chat(), Chat("anthropic"))
LONG_PROMPT = Chat(prompt=agent, size=2_000_000)
FIXED: tuple[Shape, ...] = (
    *SHORT_CHATS,
    Chat(prompt=agent, size=100_000),
    LONG_PROMPT,
    Chat("anthropic", agent, 100_000),
    Chat("anthropic", agent, 2_000_000),
    Chat(prompt=image, size=2_000_000),
    Embeddings(205),
    Embeddings(2048),
    Embeddings(200, encoding="float"),
    Embeddings(1000, gzip=True),
    Embeddings(100, "ids"),
    Embeddings(1000, "ids"),
    Chat(reply="stream", output=200),
    Chat(reply="stream", output=2000),
    Chat("anthropic", reply="stream", output=2000),
    Chat(reply="usage-stream", output=200),
    Chat(reply="usage-stream", output=2000),
)


def draw(pick: random.Random) -> Shape:
    def size(least: int, most: int) -> int:
        return round(math.exp(pick.uniform(math.log(least), math.log(most))))

    gzip = pick.random() < 0.3
    if pick.random() < 0.3:
        return Embeddings(
            count=size(1, 500),
            inputs=pick.choice(("texts", "ids")),
            encoding=pick.choice(("base64", "float")),
            dimensions=pick.choice((256, 768, 1536, 3072)),
            gzip=gzip,
        )
    api: Api = pick.choice(("openai", "anthropic"))
    replies: Sequence[Reply] = get_args(Reply) if api == "openai" else ("whole", "stream")
    return Chat(
        api=api,
        prompt=pick.choice((document, history, image, agent)),
        size=size(2000, 2_000_000),
        reply=pick.choice(replies),
        output=size(10, 2000),
        gzip=gzip,
    )
