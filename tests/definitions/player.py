"""Plays each step on a node and on the model, and compares them."""

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import acquires
from acquires import Acquire
from call import Caller
from launcher import TIMEOUT_S, Node, eventually
from layers import DEFAULTS, Tree, at, lane_settings, leaves, over, owns
from model import RESOURCES, TEMPLATES, Change, Key, Model, Rejected, Stored, counts
from steps import LANES, MODELS, TENANTS, Pause, PutBack, Step

STATUSES = {
    "resource-not-found": 404,
    "template-not-found": 404,
    "template-conflict": 409,
    "usage-would-be-lost": 409,
    "invalid-resource": 422,
    "load-exceeds-capacity": 422,
    "limit-exceeded": 429,
    "paused": 429,
}
# The fields of a response that can differ although the definition is the same.
VOLATILE = ("follows", "version", "effective_index", "warnings", "instances", "paused", "request_id")
CROWD_CONNECTIONS = 16
REPORT_S = 15

Response = tuple[int, Any]


def stable(body: Any) -> Any:
    return {key: value for key, value in body.items() if key not in VOLATILE} if isinstance(body, dict) else body


def comparable(shown: Tree) -> Tree:
    """Returns the fields of a response that the model knows."""
    definition = {field: shown[field] for field in (*DEFAULTS, "lanes", "usage_days")}
    for section in ("queue", "lease"):
        definition[section] = {field: shown[section][field] for field in DEFAULTS[section]}
    definition["limits"] = {
        name: {field: value for field, value in limit.items() if field not in ("algorithm", "true_up")}
        for name, limit in shown["limits"].items()
    }
    return definition | {"uncapped_waits": shown.get("uncapped_waits", False)}


def nonzero(charges: Tree) -> Tree:
    return {name: {limit: units for limit, units in limits.items() if units} for name, limits in charges.items()}


def expect(what: str, actual: Any, expected: Any) -> None:
    if actual != expected and isinstance(actual, dict) and isinstance(expected, dict):
        for key in sorted(actual.keys() | expected.keys()):
            expect(f"{what}, {key}", actual.get(key, "absent"), expected.get(key, "absent"))
    assert actual == expected, f"{what}: the node has {actual}, and the model has {expected}"


def expect_rejection(response: Response, rejected: Rejected) -> None:
    status, body = response
    code = body.get("code") if isinstance(body, dict) else None
    assert code in rejected.codes, f"expected {rejected}, but the node returned {status} {body}"
    expect("the status", status, STATUSES[code])
    assert not rejected.names or any(name in body["detail"] for name in rejected.names), f"{rejected}: {body}"


class Player:
    def __init__(self, has_regions: bool) -> None:
        self.model = Model()
        self.has_regions = has_regions
        self.outcomes: Counter[str] = Counter()
        self.versions: dict[Key, dict[int, Tree]] = {}
        # Budgets whose regional copy may have charges that the global group lacks.
        self.unreported: set[str] = set()
        # A crowd is one name in the model, and this many numbered names on the node.
        self.crowds: dict[str, int] = {}

    def connect(self, node: Node) -> None:
        self.caller = Caller(f"127.0.0.1:{node.port}", TIMEOUT_S)

    def get(self, url: str) -> Response:
        response: Response = self.caller.call("GET", url)
        return response

    def send(self, method: str, url: str, body: Tree | None = None) -> Response:
        """Sends a request, and prints it for the report of a failure."""
        status, result = self.caller.call(method, url, body)
        print(
            method, url, "" if body is None else json.dumps(body), "->", status, result["code"] if status >= 400 else ""
        )
        return status, result

    def play(self, step: Step) -> None:
        match step:
            case Change():
                self.change(step, step.body)
            case PutBack():
                self.put_back(step)
            case Pause():
                self.pause(step)
            case Acquire():
                self.acquire(step)

    def change(self, change: Change, body: Tree, method: str | None = None) -> None:
        """Sends `body`, which must have the effect of `change`."""
        key, old = change.key, self.model
        self.await_reports_before(change)
        try:
            new, rejected = old.after(change), None
        except Rejected as error:
            new, rejected = old, error
        response, before = self.rehearse_and_send(change, method or change.method, body)
        status, result = response
        self.outcomes[result["code"] if status >= 400 else f"{method or change.method} {status}"] += 1
        if rejected:
            expect_rejection(response, rejected)
            return
        statuses = {"PUT": {200 if key in old.stored else 201}, "PATCH": {200}, "DELETE": {204}}[change.method]
        if change.method == "DELETE" and old.is_idle_instance(key):
            statuses.add(404)
        assert status in statuses, f"expected {statuses}, but the node returned {status} {result}"
        self.model = new
        self.outcomes["renames with usage"] += any(
            used.keys() - old.used[name].keys() for name, used in new.used.items()
        )
        if change.method != "DELETE":
            self.check_definition(key, result, key)
            # The model lacks some of the fields that a null section gives a name.
            if new.stored == old.stored and None not in (body.get("queue", {}), body.get("lease", {})):
                expect("the version after a change of nothing", result["version"], before["version"])

    def rehearse_and_send(self, change: Change, method: str, body: Tree) -> tuple[Response, Any]:
        """Returns the response, and the definition as it was before."""
        flags = ["replace=true"] * change.replace + ["discard_usage=true"] * change.discard_usage
        url, content = change.key.url, None if method == "DELETE" else body
        is_unreported = change.key.name in self.unreported
        before = self.get(url)
        rehearsal = self.caller.call(method, f"{url}?{'&'.join([*flags, 'dry_run=true'])}", content)
        between = self.get(url)
        response = self.send(method, f"{url}?{'&'.join(flags)}".rstrip("?"), content)
        # At any time, an idle instance may be evicted, and a region's report may create an instance.
        is_idle = self.model.is_idle_instance(change.key)
        if (before[0], between[0]) not in {(200, 404) if is_idle else None, (404, 200) if is_unreported else None}:
            expect("a read after the dry run", stable(between[1]), stable(before[1]))
            expect("the version after the dry run", between[1].get("version"), before[1].get("version"))
        if not (is_idle and (rehearsal[0], response[0]) == (204, 404)):
            expect("the dry run's status", rehearsal[0], response[0])
            expect("the dry run's response", stable(rehearsal[1]), stable(response[1]))
        return response, before[1]

    def await_reports_before(self, change: Change) -> None:
        """The global group protects only the usage that it knows. A change that drops none does not wait.

        A region that has missed a rename cannot tell two alike limits apart, so a change that leaves such a pair waits.
        """
        if not self.unreported:
            return
        try:
            after = self.model.after(Change(change.method, change.key, change.body, change.replace, True))
        except Rejected:
            return
        for name in sorted(self.unreported):
            kinds = [counts(limit) for limit in after.limits(name).values()]
            if after.counters(name) != self.model.counters(name) or len(set(kinds)) < len(kinds):
                self.await_report(name)

    def await_reports(self) -> None:
        for name in sorted(self.unreported):
            self.await_report(name)

    def await_report(self, name: str) -> None:
        def is_reported() -> bool:
            self.check_usage(name, name)
            return name not in self.unreported

        def is_confirmed() -> bool:
            return all(report["age_ms"] == 0 for report in self.get("/v1/cluster/reports")[1]["items"])

        eventually(f"{name} has the usage {self.model.used.get(name)}", is_reported, REPORT_S, every_s=0.02)
        # A copy takes no other usage from the global group while its report is open.
        eventually("the region's report is confirmed", is_confirmed, REPORT_S, every_s=0.02)

    def put_back(self, step: PutBack) -> None:
        status, read = self.get(step.key.url)
        if status == 200 and step.key in self.model.stored:
            edited = {path for path, value in leaves(step.edit) if at(read, path) != value}
            self.change(Change("PATCH", step.key, step.edit if edited else {}), over(read, step.edit), "PUT")

    def pause(self, step: Pause) -> None:
        key = Key(RESOURCES, step.name)
        status, _ = self.send("POST", f"{key.url}/{'pause' if step.is_paused else 'resume'}", {})
        expect("the status", status, 200 if self.model.definition(key) else 404)
        if status == 200:
            (self.model.paused.add if step.is_paused else self.model.paused.discard)(step.name)

    def acquire(self, request: Acquire) -> None:
        url = Key(RESOURCES, request.resource).url
        status, lease = self.send("POST", f"{url}/acquire", {"lane": request.lane, "load": request.load})
        try:
            acquires.admit(self.model, request, self.has_regions)
        except Rejected as rejected:
            expect_rejection((status, lease), rejected)
            self.outcomes[f"acquire {lease['code']}"] += 1
            return
        assert status == 200, f"expected a grant, but the node returned {status} {lease}"
        budgets = acquires.counted(self.model, request, request.load, self.has_regions)
        del budgets[request.resource]
        expect("the charges to budgets", nonzero(lease.get("budgets", {})), nonzero(budgets))
        used = request.load + request.excess
        status, released = self.send("POST", f"/v1/leases/{lease['id']}/release", {"used": used})
        expect("the release's status", status, 200)
        definition = self.model.definition(Key(RESOURCES, request.resource))
        assert definition
        expect("the spend", released.get("spend", 0), acquires.spend(definition, used))
        acquires.charge(self.model, request, self.has_regions)
        self.outcomes["grants with a budget" if budgets else "grants"] += 1
        if self.has_regions:
            self.unreported |= budgets.keys()

    def add_crowd(self, name: str, size: int, patch: Tree) -> None:
        """Gives `size` new names the same patch, if any, and the same usage."""
        key = Key(RESOURCES, name)
        if patch:
            self.model = self.model.after(Change("PATCH", key, patch))
        self.model.used[name] = dict.fromkeys(self.model.limits(name), 7)
        self.crowds[name] = size
        print(f"{size} names like {name}-0 get {patch} and the usage {self.model.used[name]}")

        def create(first: int) -> None:
            with closing(Caller(self.caller.place, TIMEOUT_S)) as caller:
                for number in range(first, size, CROWD_CONNECTIONS):
                    url = f"{key.url}-{number}"
                    if patch:
                        expect(url, caller.call("PATCH", url, patch)[0], 200)
                    expect(url, caller.call("POST", f"{url}/usage", {"used": self.model.used[name]})[0], 200)

        with ThreadPoolExecutor(CROWD_CONNECTIONS) as pool:
            list(pool.map(create, range(CROWD_CONNECTIONS)))

    def check_after(self, step: Step, members: range) -> None:
        """Compares the names that a step could affect."""
        match step:
            case Change(key=key) | PutBack(key=key) if key.kind == TEMPLATES:
                self.check(TENANTS.keys if key in TENANTS.keys else MODELS.keys, members)
            case Change(key=key) | PutBack(key=key):
                self.check([key])
            case Pause():
                self.check([Key(RESOURCES, step.name)])
            case Acquire():
                self.check([Key(RESOURCES, name) for name in (step.resource, f"t:{step.lane}", "org")])

    def check(self, keys: list[Key], members: range = range(0)) -> None:
        """Compares these definitions and their usage, and these members of each crowd."""
        for key in keys:
            self.check_name(key, key)
        for name, size in self.crowds.items():
            for number in members:
                self.check_name(Key(RESOURCES, name), Key(RESOURCES, f"{name}-{number % size}"))

    def check_name(self, key: Key, actual: Key) -> None:
        status, shown = self.get(actual.url)
        may_be_missing = self.model.is_idle_instance(key) or key.name in self.unreported
        definition = self.model.definition(key)
        if not (status == 404 and may_be_missing):
            expect(f"the status of {actual.url}", status, 200 if definition else 404)
        if status == 200:
            self.check_definition(key, shown, actual)
        if definition and key.kind == RESOURCES:
            self.check_usage(key.name, actual.name)

    def check_definition(self, key: Key, shown: Tree, actual: Key) -> None:
        definition, stored = self.model.definition(key), self.model.stored.get(key, Stored())
        assert definition
        expect(actual.url, comparable(shown), definition)
        parent = next((template.name for template in reversed(self.model.enclosing(key))), None)
        links = {"plan": stored.plan, "match": stored.match, "follows": None, "template": None}
        links["follows" if key in self.model.stored else "template"] = parent
        expect(actual.url, {field: shown.get(field) or None for field in links}, links)
        if key.kind == RESOURCES:
            expect(f"{actual.url} is paused", "paused" in shown, key.name in self.model.paused)
        for path, _ in leaves(definition):
            if path[0] not in ("uncapped_waits", "lanes"):
                is_listed = any(".".join(path[:depth]) in shown["own"] for depth in range(1, len(path) + 1))
                expect(f"{actual.url} owns {'.'.join(path)} in {shown['own']}", is_listed, owns(stored.own, path))
        versions = self.versions.setdefault(actual, {})
        expect(
            f"version {shown['version']} of {actual.url}",
            stable(shown),
            versions.setdefault(shown["version"], stable(shown)),
        )

    def check_usage(self, name: str, actual: str) -> None:
        key, lane = Key(RESOURCES, name), LANES[self.outcomes.total() % len(LANES)]
        status, usage = self.get(f"{Key(RESOURCES, actual).url}/usage?lane={lane}")
        expect(f"the status of the usage of {actual}", status, 200)
        quotas = {limit: spec["quota"] for limit, spec in self.model.limits(name).items()}
        expect(f"the quotas of {actual}", {limit: row["quota"] for limit, row in usage["limits"].items()}, quotas)
        if key in MODELS.keys:
            ceilings = {limit: row["quota"] for limit, row in usage.get("lane", {}).get("max", {}).items()}
            expect(
                f"the ceilings of {actual} for {lane}",
                ceilings,
                lane_settings(self.model.merged(key).get("lanes") or {}, lane)["max"],
            )
        used = {limit: row["used"] for limit, row in usage["limits"].items() if row["used"]}
        ledger = self.model.used.get(name, {})
        if used == ledger:
            self.unreported.discard(name)
        elif name not in self.unreported or any(amount > ledger.get(limit, 0) for limit, amount in used.items()):
            expect(f"the usage of {actual}", used, ledger)
