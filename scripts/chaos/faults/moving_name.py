"""A resource is created and deleted again and again, in any placement and through any node, and calls that were answered long ago come once more.
Such a call gets its old answer, and changes nothing."""
import time

from stage import Stage

_LIMITS = {"slots": {"kind": "concurrency", "quota": 1}}
_CHANGES = 5


def strike(stage: Stage) -> dict[str, object]:
    name = f"moving-{time.monotonic_ns()}"
    path, home, made = f"/v1/resources/{name}", None, []
    for nth in range(_CHANGES):
        if home:
            call, wanted, home = ("DELETE", path, None, f"{name}-{nth}"), 204, None
        else:
            placement = {"placement": stage.random.choice([*stage.regions, "global"])}
            call, wanted = ("PUT", path, {"limits": _LIMITS} | placement, f"{name}-{nth}"), 201
        status, said = stage.ask(*call)
        stage.require(status == wanted, f"{call} was answered {status}: {said}")
        if status == 201:
            home = said["placement"]
        made.append((call, status))

        # A node may see the catalog a moment late: docs/guarantees.md, "Retries".
        stage.hold(0.2, 0.4)
        call, wanted = stage.random.choice(made)
        status, said = stage.ask(*call)
        stage.require(status == wanted, f"{call} was answered {wanted}, and when it came again {status}: {said}")
        found = stage.ask("GET", path)[1].get("placement")
        stage.require(found == home, f"{name} was in {home}, and after {call} came again it is in {found}")
    return {"name": name}
