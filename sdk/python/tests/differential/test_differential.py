"""The same program with and without ``install``: the provider and the program must see the same.

``check.sh differential`` runs this on the oldest and the newest libraries, each also with OpenTelemetry's instrumentation
applied ``before`` and ``after`` the hooks, as the variable INSTRUMENT says.
"""

import base64
import functools
import gzip
import importlib
import importlib.util
import os
import time

import bedrock
import programs
import pytest
from cluster import nowhere
from waiting import eventually

import ratequeue
from ratequeue._wrap import signing

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]
ORDER = os.environ.get("INSTRUMENT")
INSTRUMENTORS = {
    "urllib3": "URLLib3",
    "requests": "Requests",
    "httpx": "HTTPXClient",
    "aiohttp_client": "AioHttpClient",
}
NAMES = [name for name in programs.PROGRAMS if importlib.util.find_spec(name.partition("-")[0])]
VOLATILE = ("x-amz-date", "amz-sdk-invocation-id", "traceparent")

USAGE = '{"usage": {"prompt_tokens": 7, "completion_tokens": 9}}'
OK = {"status": 200, "headers": {"content-type": "application/json", "set-cookie": "a=b"}, "chunks": [{"text": USAGE}]}
STREAM = {
    **OK,
    "headers": {"content-type": "text/event-stream"},
    "chunks": [{"text": f"data: {USAGE}\n\n", "times": 3}],
}
ZIPPED = base64.b64encode(gzip.compress(USAGE.encode())).decode()
SCRIPTS = {
    "json": [OK],
    "file": [OK],
    "stream": [STREAM],
    "gzip": [{"status": 200, "headers": {"content-encoding": "gzip"}, "chunks": [{"base64": ZIPPED}]}],
    "redirect": [{"status": 307, "headers": {"location": "completions"}}, OK],
    "error": [{"status": 500, "body": {"message": "no"}}, OK],
    "throttled": [{"status": 429, "headers": {"retry-after-ms": "1"}, "body": {"error": {"message": "no"}}}],
    "cut": [{**STREAM, "end": "cut"}],
    "timeout": [{**STREAM, "end": "hang"}],
    "refused": [],
}


@pytest.fixture(scope="module", autouse=True)
def environment():
    with pytest.MonkeyPatch.context() as patch:
        for name in [each for each in os.environ if each.startswith(("AWS_", "OTEL_"))]:
            patch.delenv(name)
        for name, value in bedrock.ENVIRONMENT.items():
            patch.setenv(name, value)
        patch.setattr(signing, "STALE_AFTER", 0.04)
        if ORDER == "before":
            instrument()
        elif ORDER == "after":
            # The hooks stay below the instrumentation, also in the runs without any limited URL.
            with ratequeue.install({nowhere(1): "unused"}):
                instrument()
        yield


def instrument():
    from opentelemetry.sdk.trace import TracerProvider

    for module, name in INSTRUMENTORS.items():
        instrumentor = getattr(
            importlib.import_module(f"opentelemetry.instrumentation.{module}"), f"{name}Instrumentor"
        )
        instrumentor().instrument(tracer_provider=TracerProvider())


def observe(s, url, name, case):
    s.account.reset(script=SCRIPTS[case])
    result = programs.run(name, url, "file" if case == "file" else "bytes", 0.5 if case == "timeout" else 30)
    counts = s.account.counts()
    last = counts["last"] or {"headers": {}}
    if "boto" in name and counts["requests"] == 1:
        bedrock.signed_at(s)
    headers = {key: key in VOLATILE or value.partition("Signature=")[0] for key, value in last["headers"].items()}
    return result, counts["requests"], {**last, "headers": headers}


def pause(s, seconds, _):
    s.client.resources.pause(s.name, seconds)


@pytest.mark.parametrize(
    "case", [pytest.param(each, marks=[pytest.mark.simulated] * (each == "timeout")) for each in SCRIPTS]
)
@pytest.mark.parametrize("name", NAMES)
def test_install_changes_nothing(name, case, setup):
    s = setup()
    url = nowhere(0) if case == "refused" else s.url
    expected = observe(s, url, name, case)
    if case in ("json", "file", "stream"):
        assert USAGE in str(expected[0])
        assert not ORDER or "httpx2" in name or "traceparent" in expected[2]["headers"]

    with ratequeue.install({nowhere(1): s.name}, client=s.client):
        assert observe(s, url, name, case) == expected
    for leases, wait in enumerate((None, functools.partial(pause, s, 0.06))):
        with ratequeue.install({url: s.name}, client=s.client, lane=wait):
            assert observe(s, url, name, case) == expected
        eventually("the leases are released", lambda: s.stats()["held"] == 0)
        assert s.charged()["requests"] > leases


@pytest.mark.parametrize("error", [None, "unknown field: stream_options", "unknown model"])
@pytest.mark.parametrize("name", [name for name in NAMES if "boto" not in name])
def test_a_program_does_not_notice_that_its_stream_is_asked_for_the_usage(name, error, priced):
    s = priced(latency_s=0.02, headers=False)
    rejection = {"status": 400, "body": {"error": {"message": error}}}
    if error == "unknown model":
        s.account.reset(script=[rejection] * 2)
    expected = programs.run(name, s.url, "stream")
    assert ("unknown model" if error == "unknown model" else "[DONE]") in str(expected)
    if error == "unknown field: stream_options":
        s.account.reset(script=[rejection], output=20, latency_s=0.02, token_s=0, headers=False)

    with s.install():
        assert programs.run(name, s.url, "stream") == expected
    eventually("the lease is released", lambda: s.stats()["held"] == 0)
    [row] = s.client.daily_usage(prefix=s.name)
    assert row.get("billed", {}).get("output") == (20 if error is None else None)


@pytest.mark.parametrize("name", NAMES)
def test_an_error_of_ratequeue_is_raised_as_it_is(name, setup):
    s = setup()
    s.client.resources.pause(s.name)
    for timeout, error in ((0, ratequeue.Paused), (0.02, ratequeue.WaitTimeout)):
        with s.install(timeout=timeout):
            assert programs.run(name, s.url) is error


@pytest.mark.simulated
@pytest.mark.parametrize("name", [name for name in NAMES if "boto" in name])
def test_a_file_is_signed_after_its_wait(name, setup):
    s, signed = setup(script=[OK]), []
    with s.install(lane=lambda _: pause(s, 1.1, signed.append(time.time()))):
        programs.run(name, s.url, "file")
    assert bedrock.signed_at(s) > signed[0]
