"""Keeps a process that imports this module on this machine: no telemetry, no downloads and no credential look-ups."""

import os
import sys

PROVIDERS = ("ANTHROPIC_", "AWS_", "AZURE_", "GEMINI_", "GOOGLE_", "LANGCHAIN_", "LANGSMITH_", "MISTRAL_", "OPENAI_")
SWITCHES = {
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    "DO_NOT_TRACK": "1",
    "HF_HUB_OFFLINE": "1",
    "LANGSMITH_TRACING": "false",
    "LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS": "True",
    "LITELLM_LOCAL_MODEL_COST_MAP": "True",
    "LITELLM_MODE": "PRODUCTION",
    "METADATA_SERVER_DETECTION": "none",
    "NO_GCE_CHECK": "true",
    "OPENAI_AGENTS_DISABLE_TRACING": "1",
    "OTEL_SDK_DISABLED": "true",
}
blocked = []
"""The other hosts that the process has tried to reach."""


def only_loopback(event, arguments):
    if event in ("socket.getaddrinfo", "socket.gethostbyname"):
        host = arguments[0]
    elif event in ("socket.connect", "socket.sendto") and isinstance(arguments[1], tuple):
        host = arguments[1][0]
    else:
        return
    host = host.decode() if isinstance(host, bytes) else host
    if host not in ("127.0.0.1", "::1", "localhost"):
        blocked.append(host)
        raise OSError(f"the tests may not connect to {host}")


for name in list(os.environ):
    if name.startswith(PROVIDERS) or name.lower().endswith("_proxy"):
        del os.environ[name]
os.environ.update(SWITCHES)
sys.addaudithook(only_loopback)
