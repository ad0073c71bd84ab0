"""Bedrock clients with dummy credentials, and responses for the mock provider's script."""

import base64
import json
import os
import re
import struct
import zlib
from datetime import datetime, timezone

ENVIRONMENT = {
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}
KEY, SECRET, REGION = "mock", "mock-secret", "us-east-1"
PROMPT = "abcd" * 10
MESSAGES = [{"role": "user", "content": PROMPT}]
CONVERSE = {"messages": [{"role": "user", "content": [{"text": PROMPT}]}], "inferenceConfig": {"maxTokens": 900}}


def boto3_client(url):
    import boto3

    return boto3.Session(KEY, SECRET, region_name=REGION).client("bedrock-runtime", endpoint_url=url)


def signed_at(s):
    """Verifies the signature of the last request, and returns its Unix time."""
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    last = s.account.counts()["last"]
    headers = last["headers"]
    names = re.search("SignedHeaders=([^,]+)", headers["authorization"])[1].split(";")
    signed = {name: headers[name] for name in names}
    request = AWSRequest("POST", f"http://{headers['host']}{last['target']}", signed, last["body"].encode())
    request.context["timestamp"] = headers["x-amz-date"]
    auth = SigV4Auth(Credentials(KEY, SECRET), "bedrock", REGION)
    signature = auth.signature(auth.string_to_sign(request, auth.canonical_request(request)), request)
    assert headers["authorization"].endswith(f"Signature={signature}")
    return datetime.strptime(headers["x-amz-date"], "%Y%m%dT%H%M%SZ").replace(tzinfo=timezone.utc).timestamp()


def frame(kind, payload):
    fields = {":message-type": "event", ":event-type": kind}
    headers = b"".join(
        struct.pack(f">B{len(name)}sBH", len(name), name.encode(), 7, len(value)) + value.encode()
        for name, value in fields.items()
    )
    body = json.dumps(payload).encode()
    prelude = struct.pack(">II", 16 + len(headers) + len(body), len(headers))
    message = prelude + struct.pack(">I", zlib.crc32(prelude)) + headers + body
    return {"base64": base64.b64encode(message + struct.pack(">I", zlib.crc32(message))).decode()}


def stream(*frames):
    return {"status": 200, "headers": {"content-type": "application/vnd.amazon.eventstream"}, "chunks": frames}


def chunk(event):
    return frame("chunk", {"bytes": base64.b64encode(json.dumps(event).encode()).decode()})


_USAGE = {"inputTokens": 10, "outputTokens": 20, "totalTokens": 30}
_MESSAGE = {"type": "message", "role": "assistant", "content": [], "usage": {"input_tokens": 10, "output_tokens": 20}}
REPLIES = {
    "converse": {"status": 200, "body": {"usage": _USAGE}},
    "converse_stream": stream(
        frame("contentBlockDelta", {"delta": {"text": "Hi"}}), frame("metadata", {"usage": _USAGE})
    ),
    "invoke_model": {"status": 200, "body": _MESSAGE},
    "invoke_model_with_response_stream": stream(
        chunk({"type": "message_start", "message": _MESSAGE}),
        chunk({"type": "message_delta", "delta": {}, "usage": {"output_tokens": 20}}),
        chunk({"type": "message_stop"}),
    ),
}
"""By boto3's operation. Each reports 10 input and 20 output tokens."""


def call(client, operation, model):
    """Calls an operation of boto3, and reads all of its result."""
    body = {"body": json.dumps({"messages": MESSAGES, "max_tokens": 900})}
    response = getattr(client, operation)(modelId=model, **(CONVERSE if "converse" in operation else body))
    return list(response.get("stream") or response.get("body") or response["usage"])
