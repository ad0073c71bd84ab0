"""Where a run takes place: the nodes, their network and disks, the clients; and all that a fault may do to them."""
from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import lan
import net
import system
from call import Caller
from disks import Disk
from history import History
from launcher import eventually
from launcher.namespaced import NamespacedCluster as Cluster
from layout import Failed, Layout, Node
from workload import FRESH, Resource, Workload, write

_HERE = Path(__file__).resolve().parent
_READY_MAX_S = 40.0
_MEMBERS_MAX_S = 60.0
# A fresh acquire and release has to come through a node that has a majority within this.
_WORKS_WITHIN_S = 10.0
# That lease must last until its release. On the slowest disks, that takes up to four syncs of 800 ms.
_PROBE_TTL_MS = 4_000
# A client that is told to end finds out what is unknown first.
_CLIENTS_END_S = 75.0
# What earlier ones left open is too old to be repeated.
_PREDECESSORS_MAX = 10
# The feature level of the version before.
OLDER_LEVEL = 10


class NotInstalled(Exception):
    """A fault did not come about: the run proves nothing about it."""


class Nodes(Cluster):
    """A cluster whose data folders may lie on disks of their own."""

    # The nodes of the network that are part of the cluster, when it is not all.
    members: list[int] | None = None
    disks: dict[int, Disk] = {}
    # The longest time between two checkpoints, as the flag of a node has it. The last node, the keeper, has an hour:
    # its log says all that was decided.
    checkpoint_interval = "1m"

    def __init__(self, binary: Path, plan: Layout, folder: Path, members: list[int] | None) -> None:
        self.members = members
        # How many files a node may open, where it is not as many as this process may.
        self.files_max: dict[int, int | None] = {}
        # Those that start as the version before.
        self.older: set[int] = set()
        # The variables that preload shim.c at every start of a node.
        self.shims: dict[int, dict[str, str]] = {}
        super().__init__(binary, plan, folder)

    def nodes_of(self, region: int) -> list[Node]:
        nodes = super().nodes_of(region)
        return nodes if self.members is None else [node for node in nodes if node.index in self.members]

    def inside(self, node: Node) -> list[str]:
        most = self.files_max.get(self.id_of(node))
        return super().inside(node) + (["prlimit", f"--nofile={most}"] if most else [])

    def start_node(self, node: Node, **environment: str) -> None:
        interval = "1h" if node == self.nodes()[-1] else self.checkpoint_interval
        if self.id_of(node) in self.older:
            environment["RATEQUEUE_FEATURE_LEVEL_MAX"] = str(OLDER_LEVEL)
        super().start_node(node, RATEQUEUE_CHECKPOINT_INTERVAL=interval, **self.shims.get(self.id_of(node), {}) | environment)

    def data_of(self, number: int) -> Path:
        return self.disks[number].path / "data" if number in self.disks else super().data_of(number)


def _state(stat: Path) -> str:
    """The state of a process: R, S, T, ..."""
    return stat.read_text().rsplit(")", 1)[1].split()[0]


class Stage:
    """What a fault may do, and what it has to know."""

    # What is said of the time of an answer may be wrong by this, and by what the clients were late.
    margin_ms = 300
    watch_every_s = 0.02
    client_script = "clients.py"

    def __init__(self, nodes: Nodes, folder: Path, dice: random.Random) -> None:
        self.nodes = nodes
        self.folder = folder
        self.random = dice
        self.down: set[int] = set()
        self.breaches: list[str] = []
        # Lines in the logs of nodes that are errors, and rightly so.
        self.explained: set[str] = set()
        # A node, and from when to when it may have stood still.
        self.pauses: list[tuple[int, int, int]] = []
        self._paused_since: dict[int, int] = {}
        self._decks: dict[str, list[Any]] = {}
        self._shimmed: set[int] = set()
        self.history = History(folder / "history-0.jsonl")
        self._clients: dict[int, subprocess.Popen[bytes]] = {}
        self._clients_begun = 0
        self._predecessors: dict[int, tuple[int, ...]] = {}
        self._harvests = 0

    @property
    def by_id(self) -> dict[int, Node]:
        """The nodes of the cluster as it is now."""
        return {self.nodes.id_of(node): node for node in self.nodes.nodes()}

    @property
    def ids(self) -> list[int]:
        return sorted(self.by_id)

    @property
    def regions(self) -> dict[str, list[int]]:
        return {self.nodes.region_name(region): [self.nodes.id_of(node) for node in self.nodes.nodes_of(region)]
                for region in self.nodes.plan.region_numbers()}

    @property
    def group(self) -> str:
        """That of the first region."""
        return next(iter(self.regions))

    # Time and choice

    def hold(self, low: float, high: float) -> float:
        """Lets a time pass that is drawn from a range."""
        seconds = self.random.uniform(low, high)
        time.sleep(seconds)
        return round(seconds, 2)

    def pick(self, count: int = 1) -> list[int]:
        return self.random.sample(self.ids, count)

    def others(self, number: int) -> list[int]:
        return [each for each in self.ids if each != number]

    def leader_or_any(self) -> int:
        return self.leader() if self.random.random() < 0.5 else self.pick()[0]

    def pick_but_keeper(self) -> int:
        """Any node but the one whose log says all."""
        return self.random.choice(self.ids[:-1])

    def deal(self, deck: str, cards: list[Any]) -> Any:
        """One of the cards; each comes once before any comes again."""
        if not self._decks.get(deck):
            self._decks[deck] = self.random.sample(cards, len(cards))
        return self._decks[deck].pop()

    def leader(self, group: str | None = None) -> int:
        """Who leads a group: a region, `global`, or that of the first region."""
        group = group or self.group
        return self.until(f"{group} has a leader", lambda: self._leader_now(group), 20.0)

    def _leader_now(self, group: str) -> int | None:
        leads = []
        for number in self.ids:
            with contextlib.suppress(OSError, ValueError, KeyError):
                status, view = self.nodes.get(self.by_id[number], "/v1/cluster")
                if status == 200 and view["groups"][group]["role"] == "leader":
                    leads.append((view["groups"][group]["term"], number))
        return max(leads)[1] if leads else None

    def hand_over(self, number: int) -> None:
        """Has a node lead the first region."""
        def leads() -> bool:
            if self.leader() != number:
                self.command("transfer-leader", "--group", self.group, "--to", str(number))
            return self.leader() == number

        self.until(f"node {number} leads", leads, 20.0)

    def terms(self) -> dict[str, int]:
        """The highest term of each group that a node knows."""
        terms: dict[str, int] = {}
        for node in self.by_id.values():
            with contextlib.suppress(OSError, ValueError):
                for group, state in self.nodes.get(node, "/v1/cluster")[1]["groups"].items():
                    terms[group] = max(terms.get(group, 0), state["term"])
        return terms

    def until(self, what: str, found: Callable[[], Any], within_s: float) -> Any:
        return eventually(what, found, within_s)

    def confirm(self, is_so: bool, what: str) -> None:
        if not is_so:
            raise NotInstalled(what)

    # Nodes

    def kill(self, *numbers: int) -> None:
        """SIGKILL, all at once; they are gone when it returns."""
        self.down |= set(numbers)
        for number in numbers:
            self.nodes.processes[number].kill()
        for number in numbers:
            self.confirm(self.nodes.processes[number].wait() == -signal.SIGKILL, f"node {number} was killed")

    def cut_power(self, *numbers: int) -> None:
        """They are dead, and what was not synced is gone."""
        self.pause(*numbers)
        for number in numbers:
            self.nodes.disks[number].as_without_power()
        self.kill(*numbers)
        for number in numbers:
            self.nodes.disks[number].lose_power()

    def start(self, *numbers: int, **environment: str) -> None:
        for number in numbers:
            self.nodes.start_node(self.by_id[number], **environment)
        self.down -= set(numbers)
        self._shimmed -= set(numbers)

    def stop(self, number: int) -> None:
        """A clean stop. It makes a checkpoint, so what the log says is kept before."""
        self.harvest(number)
        self.down.add(number)
        self.nodes.processes[number].terminate()
        self.nodes.processes[number].wait(30)

    def pause(self, *numbers: int) -> None:
        for number in numbers:
            self.begin_pause(number, time.monotonic_ns())
            self.nodes.processes[number].send_signal(signal.SIGSTOP)
        for number in numbers:
            self.until(f"node {number} stands still", lambda: self.is_paused(number), 2.0)

    def begin_pause(self, number: int, since_ns: int) -> None:
        """From then on the node may stand still: the checker has to know that its answers may be that old."""
        self._paused_since[number] = since_ns

    def is_paused(self, number: int) -> bool:
        return _state(Path(f"/proc/{self.nodes.processes[number].pid}/stat")) == "T"

    def resume(self, *numbers: int) -> None:
        for number in numbers:
            self.nodes.processes[number].send_signal(signal.SIGCONT)
            if number in self._paused_since:
                self.pauses.append((number, self._paused_since.pop(number), time.monotonic_ns()))

    def exit_code(self, number: int, within_s: float) -> int:
        """The code that a node ends with by itself."""
        process = self.nodes.processes[number]
        self.until(f"node {number} has ended", lambda: process.poll() is not None, within_s)
        self.down.add(number)
        assert process.returncode is not None
        return process.returncode

    def wait_ready(self, *numbers: int) -> None:
        for number in numbers or self.ids:
            self.until(f"node {number} is ready", lambda: self._is_ready(number), _READY_MAX_S)

    def _is_ready(self, number: int) -> bool:
        code = self.nodes.processes[number].poll()
        if code is not None and number not in self.down:
            raise Failed(f"node {number} has ended with {code}")
        with contextlib.suppress(OSError):
            return self.nodes.get(self.by_id[number], "/readyz")[0] == 200
        return False

    def works(self, number: int) -> bool:
        """Whether a fresh acquire and release comes through a node."""
        end = time.monotonic() + _WORKS_WITHIN_S
        with contextlib.closing(Caller(self.node(number).http, _WORKS_WITHIN_S)) as caller:
            while time.monotonic() < end:
                lease = caller.said("POST", f"/v1/resources/{FRESH.name}/acquire", {"ttl_ms": _PROBE_TTL_MS})
                if lease and caller.said("POST", f"/v1/leases/{lease['id']}/release", {}):
                    return True
                time.sleep(0.2)
        return False

    def go_on_without(self, *numbers: int) -> None:
        """All other nodes have to work while the fault lasts: one that is short may hide in the bound of a scenario."""
        for other in sorted(set(self.ids) - set(numbers)):
            self.require(self.works(other), f"node {other} does not work without the nodes {list(numbers)}")

    def limit_files(self, number: int, most: int | None) -> None:
        """Starts a node anew that may open so many files; `None` for as many as usual."""
        self.kill(number)
        self.nodes.files_max[number] = most
        self.start(number)
        self.wait_ready()

    def open_files(self, number: int) -> int:
        return len(os.listdir(f"/proc/{self.nodes.processes[number].pid}/fd"))

    def said(self, number: int) -> str:
        """What a node has logged, in all its lives."""
        return self.nodes.log_of(number).read_text(errors="replace")

    def snapshots(self, number: int) -> int:
        """How many a node has installed, in all its lives."""
        return self.said(number).count("snapshot installed")

    def command(self, *words: str) -> bool:
        """`ratequeue cluster ...`; whether it has done what it was asked for."""
        return self.refusal(*words) is None

    def insist(self, *words: str) -> None:
        """The same, repeated until it has."""
        self.until(f"`{' '.join(words)}` is done", lambda: self.command(*words), _MEMBERS_MAX_S)

    def refusal(self, *words: str) -> str | None:
        """The same; why it has not."""
        done = subprocess.run(self._command_line(*words), capture_output=True, text=True, timeout=60)
        return done.stderr if done.returncode else None

    def begin_command(self, *words: str) -> subprocess.Popen[bytes]:
        """The same, without waiting for its end."""
        return subprocess.Popen(self._command_line(*words), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def _command_line(self, *words: str) -> list[str]:
        return [str(self.nodes.binary), "cluster", *words, "--cluster", str(self.nodes.file)]

    # Members

    def stranger(self) -> int:
        """A node of the network that has never been part of the cluster."""
        return max(self.nodes.processes) + 1

    def join(self, number: int, *words: str) -> None:
        """A new node comes, by a command that is repeated until it is done: `add-node`, `replace-node`."""
        self.describe_and_start(number)
        self.insist(*words)

    def describe_and_start(self, number: int) -> None:
        assert self.nodes.members is not None
        self.confirm(number <= self.nodes.plan.nodes, "there is another node in the network")
        self.nodes.members.append(number)
        self.nodes.describe()
        self.start(number)

    def leave(self, number: int) -> None:
        """A node goes, after whatever command there was: it is killed, and described no more."""
        assert self.nodes.members is not None
        if number not in self.down:
            self.kill(number)
        self.harvest(number)
        self.down.discard(number)
        self.nodes.members.remove(number)
        self.nodes.describe()
        self.tell_clients()

    def verdict(self, number: int) -> str:
        """What became of a node that was started: `ready`, `ended`, or nothing yet."""
        if self.nodes.processes[number].poll() is not None:
            return "ended"
        with contextlib.suppress(OSError):
            if self.nodes.get(self.by_id[number], "/readyz")[0] == 200:
                return "ready"
        return ""

    def require(self, is_so: bool, breach: str) -> None:
        """What a node must do in a fault; the run goes on, and is red at its end."""
        if not is_so:
            self.breaches.append(breach)

    @contextlib.contextmanager
    def disk_fault(self, number: int, name: str, text: str = "") -> Iterator[None]:
        """Within it, the syncs of a node fail or wait."""
        self.prepare_disk(number)
        folder = self._faults_of(number)
        (folder / name).write_text(text)
        try:
            yield
        finally:
            (folder / name).unlink(missing_ok=True)

    def prepare_disk(self, number: int) -> None:
        """Has the node run as a process whose syncs can be told to fail or to wait."""
        if number not in self._shimmed and number not in self.nodes.shims:
            self._faults_of(number).mkdir(exist_ok=True)
            self.kill(number)
            self.start(number, LD_PRELOAD=str(self._shim()), DISK_FAULTS=str(self._faults_of(number)))
            self.wait_ready(number)
            self._shimmed.add(number)

    def shim_disks(self) -> None:
        """Lets every disk fault begin without a restart. Call it before the nodes start."""
        for number in self.ids:
            self._faults_of(number).mkdir()
            self.nodes.shims[number] = {"LD_PRELOAD": str(self._shim()), "DISK_FAULTS": str(self._faults_of(number))}

    def _faults_of(self, number: int) -> Path:
        return self.folder / f"faults-{number}"

    def _shim(self) -> Path:
        library = self.folder / "shim.so"
        if not library.exists():
            system.run("cc", "-shared", "-fPIC", "-O1", "-o", str(library), str(_HERE / "shim.c"), "-ldl")
        return library

    # Clocks

    def free_wall_clock(self, number: int) -> None:
        """Has the node run as a process whose wall clock can be set. Its monotonic clock stays right."""
        found = sorted(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
        if not found:
            raise Failed("libfaketime is missing: run scripts/setup.sh system")
        self.set_wall_clock(number, 0, 1)
        self.kill(number)
        self.start(number, LD_PRELOAD=str(found[0]), FAKETIME_TIMESTAMP_FILE=str(self.folder / f"wall-{number}"),
                   FAKETIME_DONT_FAKE_MONOTONIC="1", DONT_FAKE_MONOTONIC="1", FAKETIME_NO_CACHE="1")
        self.wait_ready(number)

    def set_wall_clock(self, number: int, ahead_s: int, rate: int) -> None:
        # Whole at any time: the node reads it at every look at its clock.
        new = self.folder / "wall.new"
        new.write_text(f"{ahead_s:+} x{rate}\n")
        new.replace(self.folder / f"wall-{number}")

    def wall_clock_ahead_s(self, number: int) -> float:
        """By the time that the node gives to its next event."""
        with contextlib.closing(HTTPConnection(self.node(number).http, timeout=_WORKS_WITHIN_S)) as call:
            call.request("GET", "/v1/events")
            event = next(line for line in call.getresponse() if b'"at_ms"' in line)
        return float(json.loads(event.removeprefix(b"data:"))["at_ms"]) / 1000 - time.time()

    # Network

    @property
    def lan(self) -> lan.Lan:
        assert isinstance(self.nodes.plan, lan.Lan), "this fault is for one region"
        return self.nodes.plan

    @property
    def tag(self) -> str:
        assert not isinstance(self.nodes.plan, lan.Lan), "this fault is for several regions"
        return self.nodes.plan.tag

    def cut(self, *ways: tuple[int, int]) -> None:
        """Nothing that the first of each pair sends arrives at the second."""
        self.lan.cut(ways)

    def set_link(self, source: int, target: int, delay_ms: float, loss_percent: float) -> None:
        """Sets the delay and the loss of one direction between two nodes. Needs net.py with node namespaces."""
        net.set_link(self.tag, self.node(source), self.node(target), delay_ms, loss_percent)

    def cut_clients(self, number: int, is_cut: bool) -> None:
        """Drops the packets between a node and all clients, or stops doing so. Needs node namespaces."""
        net.cut_clients(self.nodes.plan.namespace_of(self.node(number)), is_cut)

    def cut_between(self, some: Iterable[int], others: Iterable[int]) -> None:
        """Nothing arrives either way."""
        others = list(others)
        self.cut(*((a, b) for one in some for other in others for a, b in ((one, other), (other, one))))

    def part(self, some: Iterable[int], others: Iterable[int], low: float, high: float) -> float:
        """Nothing arrives between some nodes and others for a time; then all is healed and ready."""
        self.cut_between(some, others)
        self.confirm_drops()
        away = self.hold(low, high)
        self.heal()
        self.wait_ready()
        return away

    def confirm_drops(self) -> None:
        self.until("packets are dropped", lambda: self.lan.dropped() > 0, 5.0)

    def heal(self) -> None:
        if isinstance(self.nodes.plan, lan.Lan):
            self.nodes.plan.heal()
        else:
            net.heal(self.nodes.plan.tag)

    def cut_regions(self, regions: list[int]) -> None:
        """Each of them is cut off from every other region."""
        self.confirm(net.cut(self.tag, regions)["cut"] == regions, f"the regions {regions} are cut off")

    def cut_link(self, one: int, other: int) -> None:
        """Cuts the link between two regions. Both still reach the others."""
        self.confirm(sorted((one, other)) in net.cut_link(self.tag, one, other)["cut_links"], "the link is cut")

    def set_rtt(self, rtt_ms: float) -> float:
        """From now on the round trip between regions takes so long; what it took before."""
        usual = float(net.status(self.tag)["rtt_ms"])
        self.confirm(net.set_rtt(self.tag, rtt_ms)["rtt_ms"] == rtt_ms, "the round trip is another")
        return usual

    # Clients

    def ask(self, method: str, path: str, body: Any = None, key: str | None = None) -> tuple[int, Any]:
        """A call that is in no history, through any node, repeated until its answer is known."""
        def known() -> tuple[int, Any] | None:
            node = self.by_id[self.random.choice(sorted(set(self.ids) - self.down))]
            with contextlib.suppress(OSError, ValueError), contextlib.closing(Caller(node.http, 5.0)) as caller:
                status, said = caller.call(method, path, body, key)
                return (status, said) if status < 500 else None
            return None

        return self.until(f"{method} {path} is answered", known, 30.0)

    def change(self, do: str, path: str, resource: str, key: str, body: dict[str, Any]) -> bool:
        """A change of a resource, through any node, repeated until it is known; whether it was made."""
        end = time.monotonic() + 30
        while time.monotonic() < end:
            number = self.random.choice([each for each in self.ids if each not in self.down])
            shown = {"spec": body} if do == "put" else {"limits": body["limits"]}
            call = self.history.call(do, node=number, resource=resource, key=key, **shown)
            caller = Caller(self.by_id[number].http, 5.0)
            try:
                status, said = caller.call(do.upper(), path, body, key)
            except (OSError, ValueError):
                status, said = 0, {}
            finally:
                caller.close()
            outcome = "ok" if 200 <= status < 300 else "refused" if 400 <= status < 500 else "unknown"
            said = said if isinstance(said, dict) else {}
            self.history.outcome(call, outcome, status=status, version=said.get("version"), code=said.get("code"),
                                 index=said.get("effective_index"), effective_index=said.get("effective_index"))
            if outcome != "unknown":
                return outcome == "ok"
            time.sleep(0.2)
        return False

    def patch(self, resource: Resource, limits: dict[str, dict[str, Any]]) -> None:
        key = f"patch-{time.monotonic_ns()}"
        self.change("patch", f"/v1/resources/{resource.name}", resource.name, key, {"limits": limits})

    def begin_clients(self, load: Workload, count: int, seed: int) -> None:
        self.load, self._seed = load, seed
        self.tell_clients()
        for resource in load.resources:
            made = self.change("put", f"/v1/resources/{resource.name}", resource.name, f"put-{resource.name}", resource.spec())
            if not made:
                raise Failed(f"{resource.name} could not be created")
        for _ in range(count):
            self._begin_client()

    def tell_clients(self) -> None:
        """Where they find the nodes now, and what they do there."""
        places = {number: node.http for number, node in self.by_id.items()}
        self.load = dataclasses.replace(self.load, places=places, regions=self.regions)
        write(self.load, self.folder / "workload.json")

    def _begin_client(self, *dead: int) -> None:
        self._clients_begun += 1
        self._predecessors[self._clients_begun] = dead[-_PREDECESSORS_MAX:]
        command = [sys.executable, "-S", str(_HERE / self.client_script), str(self.folder), *map(str, (self._clients_begun, self._seed, *dead))]
        with (self.folder / "clients.log").open("ab") as log:
            self._clients[self._clients_begun] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill_clients(self) -> int:
        """Kills half of the clients with all their callers; others begin in their place, and find out what became of their acquires."""
        victims = self.random.sample(sorted(self._clients), len(self._clients) // 2)
        for number in victims:
            self._clients[number].kill()
            self._clients.pop(number).wait()
            self._begin_client(*self._predecessors.pop(number), number)
        return len(victims)

    def end_clients(self) -> None:
        """Lets all callers come to their end. A client that fails is a fault of this machinery."""
        for client in self._clients.values():
            client.terminate()
        end = time.monotonic() + _CLIENTS_END_S
        failed = []
        for number, client in self._clients.items():
            try:
                if client.wait(max(0.1, end - time.monotonic())) != 0:
                    failed.append(number)
            except subprocess.TimeoutExpired:
                client.kill()
                client.wait()
        self._clients.clear()
        if failed:
            raise Failed(f"clients {failed} have failed: see clients.log in {self.folder}")

    def abandon_clients(self) -> None:
        for client in self._clients.values():
            client.kill()
            client.wait()

    def acknowledgement(self) -> None:
        """Waits for the next grant or release that a client is told of."""
        number = self.random.choice(sorted(self._clients))
        path = self.folder / f"history-{number}.jsonl"
        self.until(f"client {number} has begun", path.exists, 20.0)
        with path.open() as file:
            file.seek(0, 2)
            end = time.monotonic() + 20
            while time.monotonic() < end:
                line = file.readline()
                if '"outcome":"ok"' in line:
                    return
                if not line:
                    time.sleep(0.001)
        raise Failed("nothing was acknowledged for 20 s")

    # Evidence

    def harvest(self, number: int) -> None:
        """Keeps a copy of a node's folder as it is now, for what the log says."""
        running = number not in self.down
        if running:
            self.pause(number)
        self._harvests += 1
        shutil.copytree(self.nodes.data_of(number), self.folder / "harvest" / f"{number}-{self._harvests}")
        if running:
            self.resume(number)

    def note_fault(self, **what: Any) -> None:
        with (self.folder / "faults.jsonl").open("a") as file:
            file.write(json.dumps(what) + "\n")

    def node(self, number: int) -> Node:
        return self.by_id[number]
