"""Leadership is handed to another node again and again."""
from stage import Stage


def strike(stage: Stage) -> dict[str, object]:
    group = stage.group
    leaders = set()
    for _ in range(8):
        leader = stage.leader()
        leaders.add(leader)
        target = stage.random.choice(stage.others(leader))
        stage.command("transfer-leader", "--group", group, "--to", str(target))
        stage.hold(0.05, 0.4)
    stage.confirm(len(leaders) > 1, "leadership changed hands")
    return {"leaders": sorted(leaders)}
