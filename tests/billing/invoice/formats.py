"""The responses of the APIs that generate text, as the types of the providers' SDKs describe them."""

import json
from dataclasses import dataclass, field

from instructions import Json

CHUNKS = 4


@dataclass
class Usage:
    """Counts that do not overlap. Each format adds them up in its own way."""

    input: int = 0
    cache_read: int = 0
    cache_write: int = 0
    cache_write_1h: int = 0
    audio_input: int = 0
    output: int = 0
    audio_output: int = 0
    searches: int = 0
    file_searches: int = 0

    @property
    def prompt(self) -> int:
        return self.input + self.cache_read + self.cache_write + self.cache_write_1h + self.audio_input


@dataclass
class Generation:
    request: Json
    usage: Usage
    visible: int
    """The output tokens that are text. The others are reasoning."""

    @property
    def chunk(self) -> str:
        return "abc " * (self.visible // CHUNKS)

    @property
    def tier(self) -> str:
        return str(self.request.get("service_tier", "default"))


@dataclass
class Reply:
    """One response, as a body and as the events of a stream."""

    body: Json
    head: list[Json]
    text: Json
    """Sent CHUNKS times."""
    tail: list[Json | str]
    offers_usage: bool = True
    """False if the request has declined the usage of its stream."""
    early: dict[str, int] = field(default_factory=dict)
    """The final counts that the head reports. Anthropic's one output token there is only a placeholder."""


def encode(event: Json | str) -> bytes:
    if isinstance(event, str):
        return f"data: {event}\n\n".encode()
    name = f"event: {event['type']}\n" if "type" in event else ""
    return f"{name}data: {json.dumps(event)}\n\n".encode()


def chat(generation: Generation) -> Reply:
    request, usage = generation.request, generation.usage
    completion = usage.output + usage.audio_output
    counts = {
        "prompt_tokens": usage.prompt,
        "completion_tokens": completion,
        "total_tokens": usage.prompt + completion,
        "prompt_tokens_details": {"cached_tokens": usage.cache_read, "audio_tokens": usage.audio_input},
        "completion_tokens_details": {
            "reasoning_tokens": usage.output - generation.visible,
            "audio_tokens": usage.audio_output,
        },
    }
    common = {"id": "chatcmpl-1", "created": 1, "model": request["model"], "service_tier": generation.tier}
    message = {"role": "assistant", "content": generation.chunk * CHUNKS}
    choice = {"index": 0, "message": message, "finish_reason": "stop"}
    body = {**common, "object": "chat.completion", "choices": [choice], "usage": counts}

    asked = request.get("stream_options", {}).get("include_usage")
    common |= {"object": "chat.completion.chunk", **({"usage": None} if asked else {})}

    def chunk(delta: Json, finish_reason: str | None = None) -> Json:
        return {**common, "choices": [{"index": 0, "delta": delta, "finish_reason": finish_reason}]}

    # Mistral always adds the usage to the last choice.
    unasked = request["model"].startswith("mistral")
    tail: list[Json | str] = [{**chunk({}, "stop"), **({"usage": counts} if unasked else {})}]
    if asked:
        tail.append({**common, "choices": [], "usage": counts})
    head = [chunk({"role": "assistant", "content": ""})]
    return Reply(body, head, chunk({"content": generation.chunk}), [*tail, "[DONE]"], asked is not False)


def responses(generation: Generation) -> Reply:
    request, usage = generation.request, generation.usage
    counts = {
        "input_tokens": usage.prompt,
        "input_tokens_details": {"cached_tokens": usage.cache_read, "cache_write_tokens": 0},
        "output_tokens": usage.output,
        "output_tokens_details": {"reasoning_tokens": usage.output - generation.visible},
        "total_tokens": usage.prompt + usage.output,
    }
    done: Json = {"status": "completed"}
    search = {**done, "type": "web_search_call", "action": {"type": "search", "query": "news"}}
    output = [{**search, "id": f"ws_{n}"} for n in range(usage.searches)]
    lookup = {**done, "type": "file_search_call", "queries": ["terms"]}
    output += [{**lookup, "id": f"fs_{n}"} for n in range(usage.file_searches)]
    content = [{"type": "output_text", "text": generation.chunk * CHUNKS, "annotations": []}]
    output.append({**done, "id": "msg_1", "type": "message", "role": "assistant", "content": content})

    common: Json = {"id": "resp_1", "object": "response", "created_at": 1, "model": request["model"]}
    common |= {"background": request.get("background", False), "tools": request.get("tools", [])}
    started = {**common, "status": "in_progress", "output": [], "usage": None, "service_tier": "auto"}
    completed = {**common, **done, "output": output, "usage": counts, "service_tier": generation.tier}
    items = [{"type": "response.output_item.done", "output_index": n, "item": item} for n, item in enumerate(output)]
    place = {"item_id": "msg_1", "output_index": len(output) - 1, "content_index": 0}
    return Reply(
        {**started, "status": "queued"} if request.get("background") else completed,
        [{"type": "response.created", "response": started}, *items[:-1]],
        {"type": "response.output_text.delta", **place, "delta": generation.chunk},
        [items[-1], {"type": "response.completed", "response": completed}],
    )


def messages(generation: Generation) -> Reply:
    usage = generation.usage
    prompt = {
        "input_tokens": usage.input,
        "cache_read_input_tokens": usage.cache_read,
        "cache_creation_input_tokens": usage.cache_write + usage.cache_write_1h,
    }
    lifetimes = {"ephemeral_5m_input_tokens": usage.cache_write, "ephemeral_1h_input_tokens": usage.cache_write_1h}
    first = {**prompt, "cache_creation": lifetimes, "service_tier": "standard", "output_tokens": 1}
    first["inference_geo"] = generation.request.get("inference_geo", "global")
    last: Json = {**prompt, "output_tokens": usage.output}
    if usage.searches:
        last["server_tool_use"] = {"web_search_requests": usage.searches, "web_fetch_requests": 0}
    common = {"id": "msg_1", "type": "message", "role": "assistant", "model": generation.request["model"]}
    stop = {"stop_reason": "end_turn", "stop_sequence": None}
    return Reply(
        {**common, **stop, "content": [{"type": "text", "text": generation.chunk * CHUNKS}], "usage": first | last},
        [
            {"type": "message_start", "message": {**common, "content": [], "usage": first}},
            {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        ],
        {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": generation.chunk}},
        [
            {"type": "content_block_stop", "index": 0},
            {"type": "message_delta", "delta": stop, "usage": last},
            {"type": "message_stop"},
        ],
        early={**vars(usage), "output": 0, "searches": 0},
    )
