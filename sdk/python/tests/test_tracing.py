"""A client traces its waits if, and only if, the program uses OpenTelemetry."""

import os
import subprocess
import sys

PROGRAM = """
import pickle, sys, httpx, ratequeue

ratequeue.install({"https://api.test": "r"})
http = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200)))
http.get("https://api.test")
assert "opentelemetry" not in sys.modules

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

http.get("https://api.test")
provider, spans = TracerProvider(), InMemorySpanExporter()
provider.add_span_processor(SimpleSpanProcessor(spans))
trace.set_tracer_provider(provider)
with provider.get_tracer("app").start_as_current_span("chat"):
    http.get("https://api.test")
untraced = ratequeue.Client(tracer=trace.NoOpTracer())
for client in (untraced, pickle.loads(pickle.dumps(untraced))):
    client.acquire("r").open().release()
wait, chat = spans.get_finished_spans()
print(wait.name, wait.attributes["ratequeue.resource"], wait.parent == chat.context)
"""


def test_install_uses_a_tracer_provider_that_is_set_later():
    environment = {**os.environ, "RATEQUEUE_URL": "off"}
    done = subprocess.run([sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True, timeout=60)
    assert done.stdout == "ratequeue.acquire r True\n", done.stderr
