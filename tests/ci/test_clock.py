"""The runner of simulated tests, scripts/sim/exec."""

import os
import platform
import select
import shutil
import signal
import subprocess
import sys

import pytest
from test_stages import ROOT, run

pytestmark = pytest.mark.skipif(platform.machine() != "x86_64", reason="the simulator needs x86-64")
EXEC = ROOT / "scripts/sim/exec"


def test_a_failure_has_its_status_and_says_how_to_repeat_it(tmp_path):
    checkout = tmp_path / "a path with spaces"
    shutil.copytree(ROOT / "scripts/sim", checkout / "scripts/sim")
    done = run(checkout / "scripts/sim/exec", "sh", "-c", "sleep 1000; exit 3", RATEQUEUE_TEST_SEED="7")
    assert done.returncode == 3
    assert "failed after 1000.0" in done.stderr and "RATEQUEUE_TEST_SEED=7" in done.stderr


@pytest.mark.parametrize(("name", "value"), [("SEED", "abc"), ("SEED", "-1"), ("CLOCK", "rael")])
def test_a_bad_variable_is_named(name, value):
    done = run(EXEC, "true", **{f"RATEQUEUE_TEST_{name}": value})
    assert done.returncode == 1 and done.stderr.startswith(f"sim: RATEQUEUE_TEST_{name} is '{value}'")


def test_a_command_outside_the_simulation_does_not_pass(tmp_path):
    (tmp_path / "main.c").write_text("int main(void) { return 0; }")
    assert run("cc", "-static", "-o", "static", "main.c", cwd=tmp_path).returncode == 0
    done = run(EXEC, tmp_path / "static")
    assert done.returncode == 1 and "has not loaded the simulator" in done.stderr


@pytest.mark.parametrize("ending", [signal.SIGHUP, signal.SIGINT, signal.SIGTERM, "the parent's death"])
def test_no_simulated_process_outlives_its_runner(ending):
    command = [EXEC, sys.executable, "-c", "import os\nprint(os.getpid(), flush=True)\nwhile True: pass"]
    has_parent = isinstance(ending, str)
    with (
        subprocess.Popen(["sh", "-c", '"$@"; :', "sh"] * has_parent + command, stdout=subprocess.PIPE) as runner,
        open(os.pidfd_open(int(runner.stdout.readline()))) as simulated,
    ):
        runner.send_signal(signal.SIGKILL if has_parent else ending)
        has_ended = select.select([simulated], [], [], 120)[0]
        if not has_ended:
            signal.pidfd_send_signal(simulated.fileno(), signal.SIGKILL)
    assert has_ended


INTERRUPTED_READS = """
import os, signal, socket, threading, time
signal.signal(signal.SIGINT, signal.default_int_handler)
silent, (_, pipe) = socket.create_server(("127.0.0.1", 0)), os.pipe()

def interrupt():
    time.sleep(1)
    os.write(pipe, b"x")  # This wakes every thread that polls.
    os.sched_yield()
    os.kill(os.getpid(), signal.SIGINT)

for timeout in [5, None] * 30:
    with socket.create_connection(silent.getsockname()) as connection:
        connection.settimeout(timeout)
        began = time.monotonic()
        try:
            threading.Thread(target=interrupt).start()
            connection.recv(1)
        except KeyboardInterrupt:
            assert time.monotonic() - began < 2
"""

LARGE_TRANSFER = """
import os, select, socket, sys, threading, time
if sys.argv[1] == "pipe":
    reader, writer = os.pipe()
else:
    server = socket.create_server(("127.0.0.1", 0))
    writer, reader = socket.create_connection(server.getsockname()).detach(), server.accept()[0].detach()
os.set_blocking(writer, False)

def read():
    while os.read(reader, 4096):
        os.sched_yield()

threading.Thread(target=read, daemon=True).start()
began = time.monotonic()
for _ in range(100):
    assert select.select([], [writer], [], 60)[1]
    os.write(writer, bytes(2**20))
assert time.monotonic() - began < 1
"""


def test_a_signal_ends_a_blocking_read():
    done = run(EXEC, sys.executable, "-c", INTERRUPTED_READS)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("channel", ["pipe", "socket"])
def test_a_writer_that_waits_for_space_is_woken_at_once(channel):
    done = run(EXEC, sys.executable, "-c", LARGE_TRANSFER, channel)
    assert done.returncode == 0, done.stderr
