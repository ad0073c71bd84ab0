"""A worker process, which responds to each line of JSON with another line."""

import json
import os
import subprocess
import sys
import threading
from pathlib import Path

import loopback

HERE = Path(__file__).parent
TYPESCRIPT = HERE.parents[2] / "typescript/test/frameworks"


class Program:
    """``name`` is that of a worker in both languages. The process starts with its first job, and again if it has hung."""

    def __init__(self, language, name, node):
        self._command = {
            "python": [sys.executable, HERE / f"{name}_worker.py"],
            "typescript": ["node", "--import", TYPESCRIPT / "loopback.mjs", TYPESCRIPT / f"{name}-worker.mjs"],
        }[language]
        paths = {"PATH": os.environ["PATH"], "PYTHONPATH": os.pathsep.join(sys.path)}
        self._environment = {**paths, **loopback.SWITCHES, "RATEQUEUE_URL": node.url}
        self._process = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self._process:
            self._process.kill()
            self._process.communicate()
            self._process = None

    def run(self, job, seconds):
        self._process = self._process or subprocess.Popen(
            self._command, env=self._environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        deadline = threading.Timer(seconds, self._process.kill)
        deadline.start()
        print(json.dumps(job), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        deadline.cancel()
        if not line:
            self.__exit__()
            raise AssertionError(f"the worker has crashed, or has not responded in {seconds} s, to {job}")
        result = json.loads(line)
        assert not result.pop("blocked"), "the worker has tried to leave this machine"
        return result
