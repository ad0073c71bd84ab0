"""Makes the calls of the table, one at a time. ``sdk/typescript/test/frameworks/sdk-worker.mjs`` has the same protocol.

A job is {"sdk", "client", "is_async", "url", "model", "stream", "resource", "timeout_s", "provider", "prefix", "variable"}.
``install`` gets the entry ``prefix``, while the environment variable ``variable`` has the URL.

A result has "seconds", and either the response as "text", or the class of the "error" with its "message". "code" and
"budget" are what a program can read from that error, and "source" is the place where it finds them.
"""

import asyncio
import contextlib
import inspect
import json
import os
import sys
import time
from unittest import mock

import loopback
from sdk_calls import CALLS, Call

import ratequeue

HEADERS = {
    "error.response.headers": lambda error: error.response.headers,
    "error.headers": lambda error: error.headers,
    'error.response["ResponseMetadata"]["HTTPHeaders"]': lambda error: error.response["ResponseMetadata"][
        "HTTPHeaders"
    ],
}


def recognize(error):
    if isinstance(error, ratequeue.RateQueueError):
        return {"source": "error", "code": error.code, "budget": error.budget}
    for source, read in HEADERS.items():
        with contextlib.suppress(AttributeError, KeyError, TypeError):
            headers = read(error)
            return {"source": source, "code": headers["ratequeue-error"], "budget": headers.get("ratequeue-budget")}
    return {}


async def read_async(send, call):
    result = send(call)
    result = await result if inspect.isawaitable(result) else result
    return [part async for part in result] if call.stream else result


def read(send, call, runner):
    if call.is_async:
        return runner.run(read_async(send, call))
    return list(send(call)) if call.stream else send(call)


def run(job, runner):
    def wrap(target):
        if job["client"] != "wrap":
            return target
        return ratequeue.wrap(target, job["resource"], timeout=job["timeout_s"], provider=job["provider"])

    call = Call(job["url"], job["model"], job["stream"], job["is_async"], job["client"], wrap)
    with contextlib.ExitStack() as stack:
        if job["client"] == "install":
            stack.enter_context(ratequeue.install({job["prefix"]: job["resource"]}, timeout=job["timeout_s"]))
            stack.enter_context(mock.patch.dict(os.environ, {job["variable"]: job["url"]} if job["variable"] else {}))
        try:
            return {"text": repr(read(CALLS[job["sdk"]], call, runner))}
        except Exception as error:
            return {"error": type(error).__name__, "message": str(error)[:500], **recognize(error)}


with asyncio.Runner() as runner:
    for line in sys.stdin:
        began = time.monotonic()
        result = run(json.loads(line), runner)
        print(json.dumps({**result, "seconds": time.monotonic() - began, "blocked": loopback.blocked}), flush=True)
        loopback.blocked.clear()
