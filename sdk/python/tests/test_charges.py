"""The charges after the errors and the forms of each SDK and library. ``sdk/conformance`` has the shared cases."""

from __future__ import annotations

from typing import Any

import pytest
import requests
from cluster import nowhere
from setups import NewSetup
from test_wrap import CHAT, PATH, SDKS, Sdk, done, each_library, each_sdk

import ratequeue

NO_TOKENS = {"input": 0, "output": 0}


@each_sdk
def test_a_refused_connection_uses_no_tokens(sdk: Sdk, setup: NewSetup) -> None:
    s = setup()
    s.url = nowhere(0)

    async def test(wrapped: Any, _: Any) -> None:
        with pytest.raises(Exception, match=r"[Cc]onnection"):
            await done(sdk.call(wrapped.with_options(max_retries=0) if hasattr(wrapped, "copy") else wrapped, False))

    sdk.run(s, test)
    charged = s.charged()
    assert charged.pop("requests") >= 1
    assert charged == NO_TOKENS


@pytest.mark.simulated
@each_library
def test_a_request_that_times_out_keeps_its_charge(kind: Any, setup: NewSetup) -> None:
    s = setup(latency_s=20)
    with s.wrap(kind()) as http, pytest.raises(Exception, match="timed out"):
        http.post(s.url + PATH, json=CHAT, timeout=0.5)
    assert s.charged() == {"requests": 1, "input": 10, "output": 100}


TRANSCRIBED = {"status": 200, "body": {"text": "Hi", "usage": {"input_tokens": 37, "output_tokens": 12}}}


@pytest.mark.parametrize("name", ["openai", "openai-async"])
def test_a_form_is_limited_or_fails(name: str, setup: NewSetup) -> None:
    s = setup(script=[TRANSCRIBED] * 3)

    async def test(wrapped: Any, _: Any) -> None:
        assert (await done(wrapped.audio.transcriptions.create(model="m", file=b"RIFF"))).text == "Hi"
        assert "RIFF" in s.account.counts()["last"]["body"]
        for model, cause in (("without-resource", "does not exist"), ("no valid name!", "invalid resource name")):
            with pytest.raises(ratequeue.ConfigurationError, match=cause):
                await done(wrapped.audio.transcriptions.create(model=model, file=b"RIFF"))
        assert s.account.counts()["requests"] == 1

    SDKS[name].run(s, test)
    assert s.charged() == {"requests": 1, "input": 37, "output": 12}


def test_a_form_of_requests_has_a_model(setup: NewSetup) -> None:
    s = setup(script=[TRANSCRIBED] * 2)
    with s.wrap(requests.Session(), provider="openai") as session:
        assert session.post(s.url + "/v1/audio/transcriptions", data={"model": "m"}, files={"file": b"RIFF"}).ok
        with pytest.raises(ratequeue.NotFound):
            session.post(s.url + "/v1/audio/transcriptions", data={"model": "other"}, files={"file": b"RIFF"})
    assert s.charged() == {"requests": 1, "input": 37, "output": 12}
