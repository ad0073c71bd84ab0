"""Two nodes of five are killed, the leader mostly among them, and come back one after the other."""
from stage import Stage


def strike(stage: Stage) -> dict[str, object]:
    leader = stage.leader()
    others = stage.others(leader)
    victims = [leader, stage.random.choice(others)] if stage.random.random() < 0.7 else stage.random.sample(others, 2)
    stage.kill(*victims)
    stage.go_on_without(*victims)
    away = stage.hold(0.5, 3)
    for node in victims:
        stage.start(node)
        stage.wait_ready(node)
    return {"nodes": victims, "away_s": away}
