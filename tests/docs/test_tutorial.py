"""Follows docs/tutorial.md as a reader does: saves its files, starts its servers, and compares every output."""

import dataclasses
import itertools
import os
import re
import signal
import sys
from pathlib import Path

import pytest
import readme
import terminal
from launcher import free_ports
from manual import ROOT, SETUP_LINE

PAGE = "docs/tutorial.md"
PORT = re.compile(r"\b(?:7[67]0[01]|800[012])\b")
# A block that starts with such a comment is a file, or an addition to one.
FILE = re.compile(r"# ([\w.]+)(, continued)?\n")
# Each server, and what it prints once it listens.
SERVERS = {"ratequeue node ": "listens on", "mock_provider.py": "http://", "uvicorn app:app": "Uvicorn running"}


class Reader:
    """One terminal for commands, and one for each server."""

    def __init__(self, binary, clone):
        (clone / "sdk").symlink_to(ROOT / "sdk")
        (clone / "ratequeue").symlink_to(binary)
        self.directory = clone / "tutorial"
        self.env = {
            "PATH": os.pathsep.join([str(clone), str(Path(sys.executable).parent), os.environ["PATH"]]),
            "OTEL_SDK_DISABLED": "true",
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        self.shell = readme.Shell(clone, self.env, clone)
        self.servers = {}
        self.bursts = []

    def connect_to(self, url):
        """Replaces the default URL, on which the page relies."""
        self.env["RATEQUEUE_URL"] = url
        self.shell.run(readme.Block(0, "sh", f"export RATEQUEUE_URL={url}\n"))

    def follow(self, block, shown):
        if file := FILE.match(block.text):
            with (self.directory / file[1]).open("a" if file[2] else "w") as saved:
                saved.write(block.text)
        elif ready := next((ready for command, ready in SERVERS.items() if command in block.text), None):
            self.restart(block, ready)
        elif block.text.startswith("python3 ask.py"):
            output = self.shell.run(block).strip()
            readme.check(dataclasses.replace(shown, text=by_tenant(shown.text)), by_tenant(output))
            print(output)
            self.bursts.append([line.split() for line in output.splitlines()])
        else:
            assert block.kind == "sh", f"{PAGE}:{block.line} names no file"
            terminal.run(self.shell, dataclasses.replace(block, text=SETUP_LINE.sub("", block.text)), shown)

    def restart(self, block, ready):
        if running := self.servers.pop(block.text, None):
            running.stop()
        log = self.directory / f"line-{block.line}.log"
        self.servers[block.text] = readme.Terminal(block.text, ready, self.directory, self.env, log)

    def leave(self):
        self.shell.stop()
        for server in self.servers.values():
            if server.process.poll() is None:
                os.killpg(server.process.pid, signal.SIGKILL)
            server.process.wait()


def by_tenant(output):
    """The order of simultaneous responses depends on timing."""
    return "\n".join(sorted(output.splitlines(), key=lambda line: line.split()[0]))


@pytest.fixture
def reader(binary, tmp_path):
    reader = Reader(binary, tmp_path)
    yield reader
    reader.leave()


@pytest.mark.slow
def test_the_tutorial_runs(reader):
    text = (ROOT / PAGE).read_text()
    named = sorted(set(PORT.findall(text)))
    ports = dict(zip(named, map(str, free_ports(len(named))), strict=True))
    blocks = readme.blocks(PORT.sub(lambda port: ports[port[0]], text))
    assert not any(re.search(r"https?://(?!127\.0\.0\.1:)", block.text) for block in blocks)
    reader.connect_to(f"http://127.0.0.1:{ports['7600']}")

    for block, following in itertools.zip_longest(blocks, blocks[1:]):
        if block.kind == "text":
            continue
        try:
            reader.follow(block, following if following and following.kind == "text" else None)
        except readme.Wrong as error:
            pytest.fail(f"{PAGE}:{block.line}: {error}", pytrace=False)

    # The comparisons above ignore durations and order, which are the point of the first two steps.
    without_lanes, with_lanes, *_ = reader.bursts
    _tenant, _status, _after, duration, *_ = without_lanes[-1]
    assert int(duration.removesuffix("s")) >= len(without_lanes) - 1
    assert with_lanes[-1][0] == "acme"
