"""The table of SDKs. To add one, add a row here, and a call of the same name to ``sdk_calls.py`` or ``sdks.mjs``."""

from dataclasses import dataclass, field, replace

import sdk_replies as replies
from sdk_replies import USAGE

CLIENTS = {"python": ("install", "wrap", "proxy"), "typescript": ("install", "fetch", "proxy")}


@dataclass(frozen=True)
class Api:
    preset: str
    model: str
    """``{}`` stands for a text that makes each model unique."""
    path: str
    """A part of the path that the provider documents."""
    host: str | None = None
    variable: str | None = None
    """``install`` gets the provider's global host, and must find the mock's URL in this environment variable."""
    script: list | None = None
    """The responses, unless the mock serves this API itself."""
    provider: str | None = None
    """The profile of an API that only its host identifies. The other clients see a loopback URL, so they are given it."""


CHAT = Api("openai", "gpt-4o-{}", "/v1/chat/completions", "api.openai.com", "OPENAI_BASE_URL")
RESPONSES = replace(CHAT, path="/v1/responses")
AZURE = Api("azure", "chat-{}", "/openai/deployments/")
FOUNDRY = Api("azure", "Phi-4-{}", "/models/chat/completions", script=replies.chat({"usage": USAGE}))
MESSAGES = Api("anthropic", "claude-sonnet-4-5-{}", "/v1/messages", "api.anthropic.com", "ANTHROPIC_BASE_URL")
INVOKE = Api("bedrock", "us.anthropic.claude-sonnet-4-5-{}-v1:0", "/invoke", script=replies.claude_on_bedrock())
CONVERSE = replace(INVOKE, path="/converse", script=replies.converse())
GEMINI = Api(
    "gemini", "gemini-2.5-flash-{}", "/models/gemini-", "generativelanguage.googleapis.com", "GOOGLE_GEMINI_BASE_URL"
)
INTERACTIONS = replace(GEMINI, path="/interactions", script=replies.interactions())
VERTEX = replace(
    GEMINI,
    path="/v1beta1/projects/p/locations/us-central1/publishers/google/models/",
    host="aiplatform.googleapis.com",
    variable="GOOGLE_VERTEX_BASE_URL",
)
VERTEX_INTERACTIONS = replace(
    VERTEX, path="/v1beta1/projects/p/locations/us-central1/interactions", script=replies.interactions()
)
VERTEX_CLAUDE = Api(
    "anthropic",
    "claude-sonnet-4-5-{}@20250929",
    "/v1/projects/p/locations/us-east5/publishers/anthropic/models/",
    VERTEX.host,
    "ANTHROPIC_VERTEX_BASE_URL",
)
GROQ = Api(
    "groq",
    "meta-llama/llama-4-{}",
    "/openai/v1/chat/completions",
    "api.groq.com",
    "GROQ_BASE_URL",
    replies.chat({"x_groq": {"id": "1", "usage": USAGE}}),
)
CEREBRAS = Api("openai", "llama3.1-{}", CHAT.path, "api.cerebras.ai", "CEREBRAS_BASE_URL", FOUNDRY.script)
MISTRAL = Api("openai", "mistral-large-{}", CHAT.path, "api.mistral.ai", "MISTRAL_BASE_URL", FOUNDRY.script)
FIM = replace(MISTRAL, path="/v1/fim/completions")
CONVERSATIONS = replace(MISTRAL, path="/v1/conversations", script=replies.conversations(), provider="mistral")
COHERE = Api("openai", "command-a-{}", "/v2/chat", "api.cohere.com", "CO_API_URL", replies.cohere(), "cohere")
COHERE_V1 = replace(COHERE, path="/v1/chat", script=replies.cohere_v1())


@dataclass(frozen=True)
class Error:
    """The error of an SDK that gets RateQueue's own 429, from the proxy or the TypeScript client."""

    name: str
    source: str
    """The place where a program finds the error's code and its budget."""
    retries: int = 0
    """How often the SDK first retries, because it ignores ``x-should-retry``."""


@dataclass(frozen=True)
class Row:
    sdk: str
    api: Api
    error: Error
    cannot: dict[str, str] = field(default_factory=dict)
    """The reason why a client does not apply, by its name or by "async" and its name."""


def python_rows():
    stainless = Error("RateLimitError", "error.response.headers")
    google, interactions = replace(stainless, name="ClientError"), replace(stainless, retries=4)
    mistral = Error("SDKError", "error.headers")
    cohere = Error("TooManyRequestsError", "error.headers", retries=2)
    azure = replace(stainless, name="HttpResponseError")
    boto3 = Error("ClientError", 'error.response["ResponseMetadata"]["HTTPHeaders"]', retries=2)
    blocking = {f"async {client}": "boto3 has no async client" for client in CLIENTS["python"]}
    not_with_boto3 = {**blocking, "wrap": "boto3 accepts no HTTP client"}
    return [
        Row("openai", CHAT, stainless),
        Row("openai-responses", RESPONSES, stainless),
        Row("openai-azure", AZURE, stainless),
        Row("anthropic", MESSAGES, stainless),
        Row("anthropic-bedrock", INVOKE, stainless),
        Row("anthropic-vertex", VERTEX_CLAUDE, stainless),
        Row("google", GEMINI, google),
        Row("google-vertex", VERTEX, google),
        Row("google-interactions", INTERACTIONS, interactions),
        Row("google-vertex-interactions", VERTEX_INTERACTIONS, interactions),
        Row("groq", GROQ, stainless),
        Row("cerebras", CEREBRAS, stainless),
        Row("mistral", MISTRAL, mistral),
        Row("mistral-fim", FIM, mistral),
        Row("mistral-conversations", CONVERSATIONS, mistral),
        Row("cohere", COHERE, cohere),
        Row("cohere-v1", COHERE_V1, cohere),
        Row("azure-inference", FOUNDRY, azure, {"async wrap": "wrap does not accept a session of aiohttp"}),
        Row("boto3-converse", CONVERSE, boto3, not_with_boto3),
        Row("boto3-invoke", INVOKE, boto3, not_with_boto3),
    ]


def typescript_rows():
    stainless = Error("RateLimitError", "error.headers")
    google, interactions = Error("ApiError", "JSON.parse(error.message)"), replace(stainless, retries=4)
    mistral = replace(stainless, name="SDKError")
    cohere = Error("TooManyRequestsError", "error.rawResponse.headers", retries=2)
    azure = replace(stainless, name="Object")
    aws = Error("BedrockRuntimeServiceException", "error.$response.headers", retries=2)
    vercel = Error("RetryError", "error.lastError.responseHeaders", retries=2)
    without_fetch = dict.fromkeys(("install", "fetch"), "the SDK sends through node:http or node:http2")
    return [
        Row("openai", CHAT, stainless),
        Row("openai-responses", RESPONSES, stainless),
        Row("openai-azure", AZURE, stainless),
        Row("anthropic", MESSAGES, stainless),
        Row("anthropic-bedrock", INVOKE, stainless),
        Row("anthropic-vertex", VERTEX_CLAUDE, stainless),
        Row("google", GEMINI, google),
        Row("google-vertex", VERTEX, google),
        Row("google-interactions", INTERACTIONS, interactions),
        Row("google-vertex-interactions", VERTEX_INTERACTIONS, interactions),
        Row("groq", GROQ, stainless),
        Row("cerebras", CEREBRAS, stainless, {"install": "the SDK sends through node-fetch"}),
        Row("mistral", MISTRAL, mistral),
        Row("mistral-fim", FIM, mistral),
        Row("mistral-conversations", CONVERSATIONS, mistral),
        Row("cohere", COHERE, cohere),
        Row("cohere-v1", COHERE_V1, cohere),
        Row("azure-inference", FOUNDRY, azure, without_fetch),
        Row("aws", CONVERSE, aws, without_fetch),
        Row("aws-fetch-handler", CONVERSE, aws),
        Row("vercel-openai", CHAT, vercel),
        Row("vercel-openai-responses", RESPONSES, vercel),
        Row("vercel-anthropic", MESSAGES, vercel),
        Row("vercel-google", GEMINI, vercel),
        Row("vercel-vertex-anthropic", VERTEX_CLAUDE, vercel),
    ]


ROWS = {"python": python_rows(), "typescript": typescript_rows()}
