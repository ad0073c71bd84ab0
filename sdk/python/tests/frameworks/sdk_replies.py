"""Scripts for the APIs that the mock provider does not serve itself, in the formats of their SDKs' types.

Each has a whole response and then a stream. Both report 10 input and 20 output tokens.
"""

import json

import bedrock

TEXT = "abc " * 10
TOKENS = {"input_tokens": 10, "output_tokens": 20}
USAGE = {"prompt_tokens": 10, "completion_tokens": 20, "total_tokens": 30}


def whole(body):
    return {"status": 200, "body": body}


def chunked(content_type, texts):
    return {"status": 200, "headers": {"content-type": content_type}, "chunks": [{"text": text} for text in texts]}


def events(*items, name=None, end=()):
    """``name`` is the field that also names each event."""
    texts = [(f"event: {item[name]}\n" if name else "") + f"data: {json.dumps(item)}\n\n" for item in items]
    return chunked("text/event-stream", [*texts, *end])


def chat(last):
    """OpenAI's chat from a provider that reports a stream's usage unasked, in these fields of the last chunk."""
    head = {"id": "1", "created": 1, "model": "m", "system_fingerprint": "fp"}
    message = {"role": "assistant", "content": TEXT}
    choice = {"index": 0, "finish_reason": "stop"}
    chunk = {**head, "object": "chat.completion.chunk"}
    return [
        whole({**head, "object": "chat.completion", "choices": [{**choice, "message": message}], "usage": USAGE}),
        events(
            {**chunk, "choices": [{"index": 0, "delta": message, "finish_reason": None}]},
            {**chunk, "choices": [{**choice, "delta": {"content": ""}}], **last},
            end=["data: [DONE]\n\n"],
        ),
    ]


def conversations():
    output = {"object": "entry", "type": "message.output", "role": "assistant", "content": TEXT}
    return [
        whole({"object": "conversation.response", "conversation_id": "1", "outputs": [output], "usage": USAGE}),
        events(
            {"type": "conversation.response.started", "conversation_id": "1"},
            {"type": "message.output.delta", "id": "1", "role": "assistant", "content": TEXT},
            {"type": "conversation.response.done", "usage": USAGE},
            name="type",
        ),
    ]


def interactions():
    text = {"type": "text", "text": TEXT}
    usage = {"total_input_tokens": 10, "total_output_tokens": 20, "total_thought_tokens": 0, "total_tokens": 30}
    done = {"id": "1", "status": "completed", "usage": usage}
    return [
        whole({**done, "steps": [{"type": "model_output", "content": [text]}]}),
        events(
            {"event_type": "interaction.created", "interaction": {"id": "1", "status": "in_progress"}},
            {"event_type": "step.start", "index": 0, "step": {"type": "model_output"}},
            {"event_type": "step.delta", "index": 0, "delta": text},
            {"event_type": "step.stop", "index": 0},
            {"event_type": "interaction.completed", "interaction": done},
            name="event_type",
            end=["event: done\ndata: [DONE]\n\n"],
        ),
    ]


def cohere():
    end = {"finish_reason": "COMPLETE", "usage": {"billed_units": TOKENS, "tokens": TOKENS}}
    return [
        whole({"id": "1", "message": {"role": "assistant", "content": [{"type": "text", "text": TEXT}]}, **end}),
        events(
            {"type": "message-start", "id": "1", "delta": {"message": {"role": "assistant"}}},
            {"type": "content-delta", "index": 0, "delta": {"message": {"content": {"text": TEXT}}}},
            {"type": "message-end", "delta": end},
            name="type",
            end=["data: [DONE]\n\n"],
        ),
    ]


def cohere_v1():
    response = {"text": TEXT, "finish_reason": "COMPLETE", "meta": {"billed_units": TOKENS, "tokens": TOKENS}}
    lines = [
        {"is_finished": False, "event_type": "stream-start", "generation_id": "1"},
        {"is_finished": False, "event_type": "text-generation", "text": TEXT},
        {"is_finished": True, "event_type": "stream-end", "finish_reason": "COMPLETE", "response": response},
    ]
    return [whole(response), chunked("application/stream+json", [json.dumps(line) + "\n" for line in lines])]


def converse():
    end = {"usage": {"inputTokens": 10, "outputTokens": 20, "totalTokens": 30}, "metrics": {"latencyMs": 1}}
    message = {"role": "assistant", "content": [{"text": TEXT}]}
    return [
        whole({"output": {"message": message}, "stopReason": "end_turn", **end}),
        bedrock.stream(
            bedrock.frame("messageStart", {"role": "assistant"}),
            bedrock.frame("contentBlockDelta", {"contentBlockIndex": 0, "delta": {"text": TEXT}}),
            bedrock.frame("messageStop", {"stopReason": "end_turn"}),
            bedrock.frame("metadata", end),
        ),
    ]


def claude_on_bedrock():
    head = {"id": "1", "type": "message", "role": "assistant", "model": "m"}
    first = {**head, "content": [], "usage": {**TOKENS, "output_tokens": 1}}
    metrics = {"amazon-bedrock-invocationMetrics": {"inputTokenCount": 10, "outputTokenCount": 20}}
    headers = {"x-amzn-bedrock-input-token-count": "10", "x-amzn-bedrock-output-token-count": "20"}
    stream = [
        {"type": "message_start", "message": first},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": TEXT}},
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": 20}},
        {"type": "message_stop", **metrics},
    ]
    body = {**head, "content": [{"type": "text", "text": TEXT}], "stop_reason": "end_turn", "usage": TOKENS}
    return [{**whole(body), "headers": headers}, bedrock.stream(*map(bedrock.chunk, stream))]
