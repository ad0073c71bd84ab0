"""Small programs for each hooked library. Each sends one request, and returns what an application would see."""

import asyncio
import importlib
import io
import json

import bedrock

CHAT = json.dumps({"model": "m", "messages": [{"role": "user", "content": "Héllo"}]}).encode()
HEADERS = {"content-type": "application/json", "x-own": "1", "authorization": "Bearer mock"}
PATH = "/v1/chat/completions?a=b%20c"
STREAM = CHAT[:-1] + b', "stream": true}'
BODIES = {"bytes": lambda: CHAT, "file": lambda: io.BytesIO(CHAT), "stream": lambda: STREAM}


def seen(status, headers, body):
    return status, sorted((name.lower(), value) for name, value in headers.items() if name.lower() != "date"), body


def with_httpx(library, url, body, timeout):
    with (
        library.Client(verify=False, trust_env=False, timeout=timeout, follow_redirects=True) as http,
        http.stream("POST", url + PATH, content=body, headers=HEADERS) as response,
    ):
        return seen(response.status_code, response.headers, response.read()), response.request.extensions


async def with_async_httpx(library, url, body, timeout):
    async def chunks():
        yield body.read()

    async with library.AsyncClient(verify=False, trust_env=False, timeout=timeout, follow_redirects=True) as http:
        response = await http.post(url + PATH, content=body if isinstance(body, bytes) else chunks(), headers=HEADERS)
        return seen(response.status_code, response.headers, response.content), response.request.extensions


def with_requests(library, url, body, timeout):
    with library.Session() as http:
        http.trust_env = False
        response = http.post(url + PATH, data=body, headers=HEADERS, timeout=timeout)
        return seen(response.status_code, response.headers, response.content), response.cookies.get_dict()


def with_raw_requests(library, url, body, timeout):
    with library.Session() as http:
        http.trust_env = False
        # In one expression, so that nothing else keeps the response alive.
        return http.post(url + PATH, data=body, headers=HEADERS, timeout=timeout, stream=True).raw.read()


def with_urllib3(library, url, body, timeout):
    retries = library.Retry(1, read=0, status_forcelist=[500], allowed_methods=None)
    with library.PoolManager(timeout=timeout, retries=retries) as http:
        return b"".join(http.request("POST", url + PATH, body=body, headers=HEADERS, preload_content=False).stream())


async def with_aiohttp(library, url, body, timeout):
    async with (
        library.ClientSession(timeout=library.ClientTimeout(sock_read=timeout)) as http,
        http.post(url + PATH, data=body, headers=HEADERS) as response,
    ):
        return seen(response.status, response.headers, await response.read())


def aws_client(library, url, timeout):
    from botocore.config import Config

    def add_header(request, **_):
        request.headers["x-gateway-key"] = "mock"

    if not hasattr(library, "shared"):
        # A session takes a long time to load its models.
        library.shared = library.get_session()
        library.shared.set_credentials(bedrock.KEY, bedrock.SECRET)
        library.shared.register("before-send", add_header)
    config = Config(read_timeout=timeout, retries={"total_max_attempts": 1}, proxies={}, user_agent="test")
    return library.shared.create_client("bedrock-runtime", bedrock.REGION, endpoint_url=url, config=config)


def with_botocore(library, url, body, timeout):
    client = aws_client(library, url, timeout)
    try:
        return client.invoke_model(modelId="m", body=body)["body"].read()
    finally:
        client.close()


async def with_aiobotocore(library, url, body, timeout):
    async with aws_client(library, url, timeout) as client:
        stream = (await client.invoke_model(modelId="m", body=body))["body"]
        async with stream:
            return await stream.read()


PROGRAMS = {
    "httpx": ("httpx", with_httpx),
    "httpx-async": ("httpx", with_async_httpx),
    "httpx2": ("httpx2", with_httpx),
    "httpx2-async": ("httpx2", with_async_httpx),
    "requests": ("requests", with_requests),
    "requests-raw": ("requests", with_raw_requests),
    "urllib3": ("urllib3", with_urllib3),
    "aiohttp": ("aiohttp", with_aiohttp),
    "botocore": ("botocore.session", with_botocore),
    "aiobotocore": ("aiobotocore.session", with_aiobotocore),
}


def run(name, url, body="bytes", timeout=30):
    """Returns the result of a program, or the class of its exception."""
    module, program = PROGRAMS[name]
    try:
        result = program(importlib.import_module(module), url, BODIES[body](), timeout)
        return asyncio.run(result) if asyncio.iscoroutine(result) else result
    except Exception as error:
        return type(error)
