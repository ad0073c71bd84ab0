"""Of all packets between nodes 10 to 50 % are delayed, by 10 ms and more, and overtaken by the others."""
from stage import Stage


def strike(stage: Stage) -> dict[str, object]:
    percent, kbit_per_s = stage.random.randint(10, 50), stage.random.choice((32, 64, 128))
    before = stage.lan.overtaken()
    with stage.lan.delaying(percent, kbit_per_s):
        during = stage.hold(2, 6)
    overtaken = stage.lan.overtaken() - before
    stage.confirm(overtaken > 0, "packets have arrived out of order")
    return {"percent": percent, "kbit_per_s": kbit_per_s, "overtaken": overtaken, "during_s": during}
