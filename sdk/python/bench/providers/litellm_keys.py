"""An authentication hook for the LiteLLM proxy, which gives keys their limits without a database.

A key is sk-NAME.RPM.TPM, where 0 means no limit. LiteLLM's own limiter enforces them.
"""

from __future__ import annotations

from typing import Any

from litellm.proxy._types import UserAPIKeyAuth


async def authenticate(request: Any, api_key: str) -> Any:
    _, rpm, tpm = api_key.split(".")
    return UserAPIKeyAuth(api_key=api_key, rpm_limit=int(rpm) or None, tpm_limit=int(tpm) or None)
