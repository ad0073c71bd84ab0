"""Follows a page that builds a service: saves its files, starts its servers, and types its commands."""

import dataclasses
import itertools
import os
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import readme
import terminal
from launcher import free_ports
from manual import ROOT, SETUP_LINE

PORT = re.compile(r"\b(?:7[67]0[01]|800[012])\b")
# A block that starts with such a comment is a file, or an addition to one.
FILE = re.compile(r"# ([\w.]+)(, continued)?\n")
# The lines with which the reader begins every terminal.
PREAMBLE = ". venv/bin/activate\n"
VARIABLE = re.compile(r"\b([A-Z_]+)=(\S+)")
# Each server, and what it prints once it listens.
SERVERS = {
    "ratequeue node ": "listens on",
    "ratequeue dev": "Ctrl-C stops it",
    "mock_provider.py": "http://",
    "uvicorn app:app": "Uvicorn running",
}


class Reader:
    """One terminal for commands, and one for each server. Free ports replace those of the page."""

    def __init__(self, page: str, binary: Path, clone: Path) -> None:
        self.page = page
        text = (ROOT / page).read_text().replace("ratequeue dev\n", "ratequeue dev --http 127.0.0.1:7600\n")
        named = sorted(set(PORT.findall(text)))
        self.ports = dict(zip(named, map(str, free_ports(len(named))), strict=True))
        self.blocks = readme.blocks(PORT.sub(lambda port: self.ports[port[0]], text))

        (clone / "sdk").symlink_to(ROOT / "sdk")
        (clone / "ratequeue").symlink_to(binary)
        self.directory = clone / Path(page).stem
        self.env = {
            "PATH": os.pathsep.join([str(clone), str(Path(sys.executable).parent), os.environ["PATH"]]),
            "OTEL_SDK_DISABLED": "true",
            # The page relies on the default of this variable.
            "RATEQUEUE_URL": self.url("7600"),
            # The mock forwards nothing, so an SDK that ignored its base URL could not leave the machine.
            "HTTPS_PROXY": self.url("8000"),
            "NO_PROXY": "127.0.0.1",
        }
        [preamble] = [block for block in self.blocks if block.text.startswith(PREAMBLE)]
        self.env.update(VARIABLE.findall(SETUP_LINE.sub("", preamble.text)))
        self.shell = readme.Shell(clone, self.env, clone)
        self.servers: dict[str, readme.Terminal] = {}

    def url(self, port: str) -> str:
        return f"http://127.0.0.1:{self.ports[port]}"

    def steps(self) -> Iterator[tuple[readme.Block, readme.Block | None]]:
        """Yields each command or file, with the output that the page shows for it."""
        for block, following in itertools.zip_longest(self.blocks, self.blocks[1:]):
            if block.kind != "text":
                yield block, following if following and following.kind == "text" else None

    def follow(self, block: readme.Block, shown: readme.Block | None) -> None:
        try:
            if file := FILE.match(block.text):
                with (self.directory / file[1]).open("a" if file[2] else "w") as saved:
                    saved.write(block.text)
            elif ready := next((ready for command, ready in SERVERS.items() if command in block.text), None):
                self.restart(block, ready)
            else:
                assert block.kind == "sh", f"{self.page}:{block.line} names no file"
                self.run(dataclasses.replace(block, text=SETUP_LINE.sub("", block.text)), shown)
        except readme.Wrong as error:
            pytest.fail(f"{self.page}:{block.line}: {error}", pytrace=False)

    def run(self, block: readme.Block, shown: readme.Block | None) -> None:
        terminal.run(self.shell, block, shown)

    def restart(self, block: readme.Block, ready: str) -> None:
        if running := self.servers.pop(block.text, None):
            running.stop()
        log = self.directory / f"line-{block.line}.log"
        self.servers[block.text] = readme.Terminal(block.text, ready, self.directory, self.env, log)

    def close(self) -> None:
        self.shell.stop()
        for server in self.servers.values():
            if server.process.poll() is None:
                os.killpg(server.process.pid, signal.SIGKILL)
            server.process.wait()
