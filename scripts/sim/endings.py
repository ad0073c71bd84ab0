"""What becomes of a node that stands still. Each ending leaves it running and connected; `away_s` is for how long the others miss it."""
from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from simulated import Simulated


def goes_on(stage: Simulated, node: int, away_s: float) -> None:
    time.sleep(away_s)
    stage.resume(node)


def cut_off(stage: Simulated, node: int, away_s: float) -> None:
    stage.cut_between([node], stage.others(node))
    stage.resume(node)
    time.sleep(away_s)
    stage.heal()


def crash(stage: Simulated, node: int, away_s: float) -> None:
    stage.kill(node)
    time.sleep(away_s)
    stage.start(node)


def power_cut_and_back_at_once(stage: Simulated, node: int, away_s: float) -> None:
    stage.cut_power(node)
    stage.start(node)


def power_cut_in_the_recovery(stage: Simulated, node: int, away_s: float) -> None:
    stage.stop_in_a_restart(node)
    stage.cut_power(node)
    time.sleep(away_s)
    stage.start(node)


def power_cut_of_all(stage: Simulated, node: int, away_s: float) -> None:
    running = sorted(set(stage.ids) - stage.down)
    stage.cut_power(*running)
    time.sleep(away_s)
    stage.start(*running)


ENDINGS = (goes_on, cut_off, crash, power_cut_and_back_at_once, power_cut_in_the_recovery, power_cut_of_all)
