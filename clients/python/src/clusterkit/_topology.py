"""The nodes and partitions of a cluster."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any

from ._hashing import HASHES, hash_tag
from ._wire import Data, to_bytes, typed


@dataclass(frozen=True, slots=True)
class Node:
    """A member of the cluster, with its public address as `host:port` and a status such as `alive` or `dead`."""

    id: str
    address: str
    status: str


@dataclass(frozen=True, slots=True)
class Route:
    """A partition with the node ids of its leader and its replicas. `leader` is None during an election."""

    partition: int
    epoch: int
    leader: str | None
    replicas: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Topology:
    """One version of the cluster's topology.

    Attributes:
        cluster_id: Id of the cluster.
        version: The route version, which grows when leaders, replicas or addresses change.
        nodes: The members, by id.
        routes: The partitions, by number.
        key_hash: Name of the hash function. None if this client lacks it, or gets other results than the cluster.
    """

    cluster_id: str = ""
    version: int = 0
    nodes: Mapping[str, Node] = field(default_factory=dict)
    routes: tuple[Route, ...] = field(default=(), repr=False)
    key_hash: str | None = None

    def partition_of(self, key: Data) -> int | None:
        """Returns the partition of a key, queue name or graph id. None if `key_hash` is None."""
        return None if self.key_hash is None else HASHES[self.key_hash](hash_tag(to_bytes(key)), len(self.routes))

    def route(self, key: Data) -> Route | None:
        """Returns the partition of a key with its leader and replicas. None if `key_hash` is None."""
        partition = self.partition_of(key)
        return None if partition is None else self.routes[partition]


def parse_topology(body: Any) -> Topology | None:
    """Reads the response of `GET /v1/topology`. Returns None if the cluster hasn't formed yet."""
    version = typed(body["route_version"], int)
    if body.get("cluster") is None or body.get("hash_config") is None:
        return None
    nodes = {
        node["id"]: Node(node["id"], typed(node["public_addr"], str), node["status"])
        for node in body["nodes"]
        if node["status"] != "left" and node["public_addr"]
    }
    routes = tuple(
        Route(number, typed(each["epoch"], int), each.get("leader"), tuple(copy["node"] for copy in each["replicas"]))
        for number, each in enumerate(body["partitions"])
    )
    key_hash = _supported_hash(body["hash_config"], len(routes))
    return Topology(body["cluster"]["id"], version, MappingProxyType(nodes), routes, key_hash)


def _supported_hash(config: Any, count: int) -> str | None:
    name: str = config["algorithm"]
    if name not in HASHES or count == 0 or count != config["partition_count"]:
        return None
    agrees = all(HASHES[name](hash_tag(each["key"].encode()), count) == each["partition"] for each in config["samples"])
    return name if agrees else None
