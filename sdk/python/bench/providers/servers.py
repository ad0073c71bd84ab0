"""Starts the servers of a run on loopback: the mock, a node, nginx, the LiteLLM proxy and `ratequeue proxy`."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from provider import MOCK

from ratequeue.testing import find_binary

from .model import ROOT, Provider

START_TIMEOUT_S = 300
STOP_TIMEOUT_S = 5
LITELLM_DOWNLOADS = ("MODEL_COST_MAP", "ANTHROPIC_BETA_HEADERS", "AUTOROUTER_PRESETS", "BLOG_POSTS", "POLICY_TEMPLATES")
NGINX_CONFIG = """
daemon off;
pid nginx.pid;
error_log stderr crit;
events {{ worker_connections 1000; }}
http {{
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    scgi_temp_path scgi;
    uwsgi_temp_path uwsgi;
    client_body_buffer_size 1m;
    proxy_buffering off;
    proxy_http_version 1.1;
    limit_req_status 429;
    {zones}
    server {{
        listen 127.0.0.1:{port};
        {locations}
    }}
}}
"""


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Servers:
    """Starts the mock and a node, and owns all child processes. Their configuration and logs go to `directory`."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._stack = stack
        self._directory = directory
        self._binary = Path(find_binary()).resolve()
        # Children inherit no credentials.
        self._env = {
            **{name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ},
            **{f"LITELLM_LOCAL_{name}": "True" for name in LITELLM_DOWNLOADS},
            "HOME": str(directory),
            "NO_PROXY": "127.0.0.1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "LANGSMITH_TRACING": "false",
            "LITELLM_MODE": "PRODUCTION",  # Otherwise it reads .env files.
            "LITELLM_TELEMETRY": "False",
        }
        port = free_port()
        self.mock_url = self._serve("mock", [sys.executable, MOCK, "--port", str(port)], port)
        # The mock forwards nothing, so a library that ignored its base URL could not leave the machine.
        self._env.update(HTTP_PROXY=self.mock_url, HTTPS_PROXY=self.mock_url)
        data, port = stack.enter_context(tempfile.TemporaryDirectory(prefix="ratequeue-")), free_port()
        self.node_url = self._serve("node", [self._binary, "dev", "--http", f"127.0.0.1:{port}", "--data", data], port)
        self._env.update(RATEQUEUE_URL=self.node_url)

    def spawn(self, name: str, command: Sequence[str | Path], piped: bool = False) -> subprocess.Popen[str]:
        return self._stack.enter_context(self._process(name, command, piped))

    def nginx(self, upstreams: dict[str, tuple[Provider, str]]) -> str:
        """Limits the path /NAME/ with limit_req for each provider and its upstream URL. Returns the server's URL."""
        zones, locations, port = [], [], free_port()
        for name, (provider, url) in upstreams.items():
            zones.append(f"limit_req_zone $server_port zone={name}:64k rate={provider.quotas['requests']}r/m;")
            limit = f"limit_req zone={name} burst={provider.nginx_burst} nodelay;"
            locations.append(f"location /{name}/ {{ {limit} proxy_pass {url}/; }}")
        config = self._directory / "nginx.conf"
        config.write_text(NGINX_CONFIG.format(zones="\n".join(zones), locations="\n".join(locations), port=port))
        binary = shutil.which("nginx") or "/usr/sbin/nginx"
        return self._serve("nginx", [binary, "-e", "stderr", "-p", self._directory, "-c", config], port)

    def litellm(self, upstreams: dict[str, str]) -> str:
        """Serves a model for each name and upstream URL. Returns the server's URL."""
        models: list[dict[str, Any]] = [
            {"model_name": name, "litellm_params": {"model": "openai/mock", "api_base": f"{url}/v1", "api_key": "mock"}}
            for name, url in upstreams.items()
        ]
        general = {"custom_auth": "litellm_keys.authenticate", "master_key": "sk-" + os.urandom(16).hex()}
        config, port = self._directory / "litellm.yaml", free_port()
        config.write_text(json.dumps({"model_list": models, "general_settings": general}))
        shutil.copy(Path(__file__).with_name("litellm_keys.py"), self._directory)
        flags = ["--config", str(config), "--host", "127.0.0.1", "--port", str(port)]
        return self._serve("litellm", [ROOT / "target/tools/litellm/bin/litellm", *flags], port)

    def proxy(self, name: str, upstream: str, resource: str) -> str:
        port = free_port()
        flags = ["--listen", f"127.0.0.1:{port}", "--upstream", upstream, "--resource", resource]
        return self._serve(name, [self._binary, "proxy", *flags], port)

    def _serve(self, name: str, command: Sequence[str | Path], port: int) -> str:
        child, deadline = self.spawn(name, command), time.monotonic() + START_TIMEOUT_S
        while not listening(port):
            if child.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{name} did not start: see {self._directory / name}.log")
            time.sleep(0.1)
        return f"http://127.0.0.1:{port}"

    @contextmanager
    def _process(self, name: str, command: Sequence[str | Path], piped: bool) -> Iterator[subprocess.Popen[str]]:
        with (self._directory / f"{name}.log").open("w") as log:
            stdin, stdout = (subprocess.PIPE, subprocess.PIPE) if piped else (subprocess.DEVNULL, log.fileno())
            # Linux shares the CPU among sessions, so on a busy machine one session would starve all the children.
            with subprocess.Popen(
                command,
                stdin=stdin,
                stdout=stdout,
                stderr=log,
                env=self._env,
                cwd=self._directory,
                text=True,
                start_new_session=True,
            ) as child:
                try:
                    yield child
                finally:
                    child.terminate()
                    try:
                        child.wait(STOP_TIMEOUT_S)
                    except subprocess.TimeoutExpired:
                        child.kill()


def litellm_key(name: str, provider: Provider) -> str:
    """Returns a key with the provider's quotas, in the format of litellm_keys.py."""
    return f"sk-{name}.{provider.quotas.get('requests', 0)}.{provider.quotas.get('tokens', 0)}"
