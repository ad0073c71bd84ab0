"""Runs the `auth_request` recipe in a real nginx, in front of a small application."""

import os
import shutil
import socket
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import httpx
import pytest
import readme
from launcher import running, wait_for_port

NGINX = shutil.which("nginx", path=os.pathsep.join([os.environ["PATH"], "/usr/sbin"]))
PAGE = Path(__file__).parents[2] / "docs/recipes.md"
CONFIG = """
daemon off; master_process off; pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    {recipe}
}}
"""

# The system tier has nginx.
pytestmark = pytest.mark.slow


class Echo(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def application():
    with HTTPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def hung_node():
    """An address that accepts connections and never responds. nginx tries it first for every request."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]} max_fails=0 weight=100"


@pytest.fixture
def visitor(binary, node, hung_node, application, free_port, tmp_path):
    """A client of an nginx that was set up by the recipe."""
    assert NGINX, "nginx is missing: run `make setup-system`"
    create, recipe = readme.blocks(PAGE.read_text().partition("## Limit your own API with nginx")[2])[:2]
    env = {"PATH": str(binary.parent), "RATEQUEUE_URL": node.url}
    subprocess.run(create.text, shell=True, env=env, check=True)
    local = recipe.text.replace("127.0.0.1:7600", f"{hung_node}; server {node.url.removeprefix('http://')}")
    local = local.replace("http://127.0.0.1:8080", application).replace("listen 80", f"listen 127.0.0.1:{free_port}")
    (tmp_path / "nginx.conf").write_text(CONFIG.format(recipe=local))
    with running([NGINX, "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]):
        wait_for_port(free_port)
        with httpx.Client(base_url=f"http://127.0.0.1:{free_port}", trust_env=False, timeout=30) as client:
            yield client


def test_admits_the_quota_then_rejects_and_fails_closed(visitor, node):
    # RateQueue would reject this body, query and origin, so they must reach only the application.
    body = b"x" * 100_000
    responses = [visitor.post("/a?b=c", content=body, headers={"Origin": "https://app.test"}) for _ in range(3)]

    assert [response.status_code for response in responses] == [200, 200, 429]
    assert responses[0].content == body
    assert 0 < int(responses[2].headers["Retry-After"]) <= 61
    assert [response.headers["RateLimit"].split(";")[1] for response in responses] == ["r=1", "r=0", "r=0"]

    node.stop()
    assert visitor.post("/a").status_code == 503
