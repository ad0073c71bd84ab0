"""Successful responses. Each function returns one both as a body and as the parts of a stream."""

from __future__ import annotations

import json

from .prompts import Usage
from .settings import Json


def event(data: Json) -> str:
    name = f"event: {data['type']}\n" if "type" in data else ""
    return f"{name}data: {json.dumps(data)}\n\n"


def openai_reply(request: Json, texts: list[str], usage: Usage) -> tuple[Json, list[str]]:
    head = {"id": "chatcmpl-1", "created": 1, "model": request.get("model")}
    prompt = usage.input + usage.cache_read
    counts: Json = {"prompt_tokens": prompt, "completion_tokens": usage.output, "total_tokens": prompt + usage.output}
    if usage.cache_read:
        counts["prompt_tokens_details"] = {"cached_tokens": usage.cache_read}
    choice = {"index": 0, "message": {"role": "assistant", "content": "".join(texts)}, "finish_reason": "stop"}
    chunk = {**head, "object": "chat.completion.chunk"}
    parts = [event({**chunk, "choices": [{"index": 0, "delta": {"role": "assistant", "content": t}}]}) for t in texts]
    end = event({**chunk, "choices": [{"index": 0, "delta": {}, "finish_reason": "stop"}]})
    if (request.get("stream_options") or {}).get("include_usage"):
        end += event({**chunk, "choices": [], "usage": counts})
    body = {**head, "object": "chat.completion", "choices": [choice], "usage": counts}
    return body, [*parts, end + "data: [DONE]\n\n"]


def responses_reply(request: Json, texts: list[str], usage: Usage) -> tuple[Json, list[str]]:
    head = {"id": "resp_1", "object": "response", "created_at": 1, "model": request.get("model")}
    content = [{"type": "output_text", "text": "".join(texts), "annotations": []}]
    item = {"id": "msg_1", "type": "message", "role": "assistant", "status": "completed", "content": content}
    counts = {"input_tokens": usage.input, "output_tokens": usage.output, "total_tokens": usage.input + usage.output}
    body = {**head, "status": "completed", "output": [item], "usage": counts}
    start = event({"type": "response.created", "response": {**head, "status": "in_progress", "output": []}})
    empty = {**item, "status": "in_progress", "content": []}
    start += event({"type": "response.output_item.added", "output_index": 0, "item": empty})
    delta = {"type": "response.output_text.delta", "item_id": "msg_1", "output_index": 0, "content_index": 0}
    parts = [event({**delta, "delta": t}) for t in texts]
    end = event({"type": "response.output_item.done", "output_index": 0, "item": item})
    return body, [start + parts[0], *parts[1:], end + event({"type": "response.completed", "response": body})]


def embeddings_reply(request: Json, _: list[str], usage: Usage) -> tuple[Json, list[str]]:
    inputs = request["input"] if isinstance(request.get("input"), list) else [""]
    vectors = [{"object": "embedding", "index": n, "embedding": [0.6, 0.8]} for n in range(len(inputs))]
    counts = {"prompt_tokens": usage.input, "total_tokens": usage.input}
    return {"object": "list", "model": request.get("model"), "data": vectors, "usage": counts}, [""]


def anthropic_reply(request: Json, texts: list[str], usage: Usage) -> tuple[Json, list[str]]:
    head = {"id": "msg_1", "type": "message", "role": "assistant", "model": request.get("model")}
    stop = {"stop_reason": "end_turn", "stop_sequence": None}
    counts = {
        "input_tokens": usage.input,
        "cache_creation_input_tokens": usage.cache_write,
        "cache_read_input_tokens": usage.cache_read,
        "output_tokens": usage.output,
    }
    empty: Json = {**head, "content": [], "usage": {**counts, "output_tokens": 1}}
    start = event({"type": "message_start", "message": empty})
    start += event({"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}})
    parts = [
        event({"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": t}}) for t in texts
    ]
    end = event({"type": "content_block_stop", "index": 0})
    end += event({"type": "message_delta", "delta": stop, "usage": {"output_tokens": usage.output}})
    body = {**head, **stop, "content": [{"type": "text", "text": "".join(texts)}], "usage": counts}
    return body, [start + parts[0], *parts[1:], end + event({"type": "message_stop"})]


def gemini_reply(request: Json, texts: list[str], usage: Usage) -> tuple[Json, list[str]]:
    def candidates(text: str, **fields: str) -> Json:
        return {"candidates": [{"content": {"role": "model", "parts": [{"text": text}]}, **fields}]}

    total = usage.input + usage.output
    counts = {"promptTokenCount": usage.input, "candidatesTokenCount": usage.output, "totalTokenCount": total}
    end = event({**candidates("", finishReason="STOP"), "usageMetadata": counts})
    body = {**candidates("".join(texts), finishReason="STOP"), "usageMetadata": counts}
    return body, [*(event(candidates(t)) for t in texts), end]


REPLIES = {
    "openai": openai_reply,
    "azure": openai_reply,
    "responses": responses_reply,
    "embeddings": embeddings_reply,
    "anthropic": anthropic_reply,
    "gemini": gemini_reply,
}
