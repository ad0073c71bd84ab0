"""LiteLLM with a wrapped OpenAI client. RATEQUEUE_URL names the node."""

from __future__ import annotations

import os

import provider
from openai import OpenAI

import ratequeue

RESOURCE = "example-litellm"


def main() -> None:
    # Without these, LiteLLM downloads data when it is imported.
    os.environ.update(LITELLM_LOCAL_MODEL_COST_MAP="True", LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS="True")
    import litellm

    with ratequeue.Client() as admin:
        admin.resources.put(RESOURCE, ratequeue.presets.openai(rpm=500, tpm=90_000))
    with provider.running() as account:
        url = f"{account.url}/v1"
        client = ratequeue.wrap(OpenAI(api_key="mock", base_url=url), RESOURCE)
        for _ in range(12):
            messages = [{"role": "user", "content": "Say hello."}]
            response = litellm.completion("openai/gpt-4o", messages, max_tokens=200, api_base=url, client=client)
            assert response.choices[0].message.content


if __name__ == "__main__":
    main()
