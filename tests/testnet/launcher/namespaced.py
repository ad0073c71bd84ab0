"""A cluster on a network of lan.py or net.py. Node ids count from 1, region by region."""

import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import net
from call import Caller
from layout import Layout, Node

from .cluster import Cluster, Member

_REGION_NAMES = ("eu-west-1", "us-east-1", "ap-south-1")
_REQUEST_S = 2.0


class NamespacedCluster(Cluster):
    process_group = 0

    def __init__(self, binary: Path, plan: Layout, folder: Path) -> None:
        super().__init__(binary, folder, plan.tag)
        self.plan = plan
        # No other machine reaches this network.
        self.environment |= {"RATEQUEUE_INSECURE": "true", "RATEQUEUE_AUTH": "off"}
        self.describe()

    def region_name(self, region: int) -> str:
        return _REGION_NAMES[region - 1] if region <= len(_REGION_NAMES) else f"region-{region}"

    def id_of(self, node: Node) -> int:
        return (node.region - 1) * self.plan.nodes + node.index

    def nodes(self) -> list[Node]:
        return [node for region in self.plan.region_numbers() for node in self.nodes_of(region)]

    def nodes_of(self, region: int) -> list[Node]:
        return self.plan.nodes_of(region)

    def describe(self, regions: dict[str, list[Node]] | None = None) -> None:
        """Writes the cluster file, by default with all regions of the network."""
        regions = regions or {self.region_name(region): self.nodes_of(region) for region in self.plan.region_numbers()}
        self.write_file([Member(self.id_of(n), name, n.http, n.peer) for name, nodes in regions.items() for n in nodes])

    def inside(self, node: Node) -> list[str]:
        """Returns the prefix of a node's command."""
        return ["ip", "netns", "exec", self.plan.namespace_of(node)]

    def start_node(self, node: Node, **environment: str) -> None:
        self.spawn(self.id_of(node), self.inside(node), environment)

    def start(self) -> None:
        for node in self.nodes():
            self.start_node(node)
        self.form()

    def call(self, node: int, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Uses call.py, because the runs of simulated seeds depend on the bytes that it sends."""
        try:
            with closing(Caller(self.addresses[node], _REQUEST_S)) as caller:
                return caller.call(method, path, body)
        except OSError as error:
            return 0, repr(error)

    def get(self, node: Node, path: str) -> tuple[int, Any]:
        """Raises OSError if there is no response."""
        with closing(Caller(node.http, _REQUEST_S)) as caller:
            return caller.call("GET", path)

    def leader(self, group: str, region: int) -> Node | None:
        """Returns a group's leader, as far as the nodes of a region know it."""
        by_id = {self.id_of(node): node for node in self.nodes()}
        for node in self.nodes_of(region):
            if (view := self.view(self.id_of(node))) and (leader := view["groups"].get(group, {}).get("leader")):
                return by_id.get(leader)
        return None


@contextmanager
def across_regions(binary: Path, regions: int, nodes: int, rtt_ms: float) -> Iterator[NamespacedCluster]:
    """Runs a temporary cluster with `nodes` in each region of a new network. Needs root."""
    with (
        net.running("cl", regions, nodes, rtt_ms) as plan,
        tempfile.TemporaryDirectory(prefix=f"ratequeue-{plan.tag}-") as directory,
        NamespacedCluster(binary.resolve(), plan, Path(directory)) as cluster,
    ):
        cluster.start()
        yield cluster
