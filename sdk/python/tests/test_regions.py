"""Resources in two regions: each is asked about where it lives."""

from __future__ import annotations

from pathlib import Path
from typing import Callable

import pytest
from cluster import Cluster
from gateway import gateway, problem
from waiting import eventually

import ratequeue
from ratequeue._core import effects, nodes
from ratequeue.testing import Node


class Watched(ratequeue.Client):
    """A client that records which node it asked about what."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.asked: list[tuple[str, str]] = []

        send = self._runners.current()._send

        def watched(effect: effects.Send) -> effects.Reply:
            self.asked.append((effect.url, effect.request.path.rpartition("/")[2]))
            return send(effect)

        self._runners.current()._send = watched  # type: ignore


@pytest.mark.simulated
def test_calls_go_to_the_region_of_the_resource(tmp_path: Path) -> None:
    with Cluster(tmp_path, {"eu": 1, "us": 1}) as cluster:
        cluster.start()
        client = Watched(cluster.url)
        with client:
            home = {"near": cluster.urls[1], "far": cluster.urls[2]}
            for name, region in (("near", "eu"), ("far", "us")):
                slots: ratequeue.LimitSettings = {"kind": "concurrency", "quota": 1}
                client.resources.put(name, {"placement": region, "limits": {"slots": slots}})
                with client.acquire(name):
                    pass
            for _ in range(3):
                client.asked.clear()
                # One in the other, so that a release follows an acquire in the other region.
                with client.acquire("near"), client.acquire("far"):
                    pass
                assert client.asked == [
                    (home["near"], "acquire"),
                    (home["far"], "acquire"),
                    (home["far"], "release"),
                    (home["near"], "release"),
                ]


@pytest.mark.simulated
def test_a_client_returns_to_its_first_url(
    ratequeue_node: Node, make: Callable[..., str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "FAIL_BACK_AFTER", 0.05)
    name = make()
    with gateway(ratequeue_node.url) as near, ratequeue.Client([near.url, ratequeue_node.url]) as client:

        def asked(action: str) -> int:
            client.acquire(name).open().release()
            return len(near.bodies(action))

        near.intercept = lambda seen: problem(503, "no-quorum")
        eventually("it is probed twice", lambda: asked("readyz") >= 2)
        assert asked("acquire") == 1
        near.intercept = lambda seen: (200, b"") if seen.action == "readyz" else None
        eventually("it is used again", lambda: asked("acquire") > 1)
