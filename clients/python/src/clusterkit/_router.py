"""Chooses the node for an attempt, as in the section "Routing" of docs/sdk.md."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection
from time import monotonic

from ._breaker import CircuitBreaker
from ._retry import RANDOM
from ._sessions import SessionPool
from ._settings import Settings
from ._topology import Route, Topology


class Router:
    """The topology, newer leaders that responses have named, and the state of each address.

    Attributes:
        changed: Completes when the topology is replaced, and is then replaced itself.
        wanted: Set to request a newer topology from the follower.
        addresses: All nodes of the topology, followed by the other seeds.
        indexes: The highest offset seen of each partition. Continued from the router of an earlier process or loop.
    """

    def __init__(self, settings: Settings, earlier: Router | None) -> None:
        self.topology = Topology()
        self.changed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.wanted = asyncio.Event()
        self.addresses = list(settings.seeds)
        self.dead: set[str] = set()
        self.breakers: defaultdict[str, CircuitBreaker] = defaultdict(CircuitBreaker)
        self.permits = defaultdict[str, asyncio.Semaphore](lambda: asyncio.Semaphore(settings.requests_per_node_max))
        self.sessions: defaultdict[int, SessionPool] = defaultdict(SessionPool)
        self.indexes: dict[int, int] = earlier.indexes if earlier else {}
        self._indexed_cluster: str = earlier._indexed_cluster if earlier else ""
        self._settings = settings
        self._learned: dict[int, tuple[int, str]] = {}  # epoch and address, for at most each known partition

    def adopt(self, topology: Topology) -> bool:
        """Replaces the topology if the new one is newer, or of another cluster. Returns True if so."""
        if topology.cluster_id != self.topology.cluster_id:
            self._learned.clear()
            self.sessions.clear()
        elif topology.version <= self.topology.version:
            return False
        if topology.cluster_id != self._indexed_cluster:
            self.indexes, self._indexed_cluster = {}, topology.cluster_id
        self.topology = topology
        nodes = topology.nodes.values()
        self.addresses = list(dict.fromkeys([*(node.address for node in nodes), *self._settings.seeds]))
        self.dead = {node.address for node in nodes if node.status in ("dead", "stopped")}
        # A new node may have taken over the address of a dead one.
        self.dead -= {node.address for node in nodes if node.status not in ("dead", "stopped", "left")}
        for partition, (epoch, _) in list(self._learned.items()):
            if (route := self._route(partition)) is None or route.epoch >= epoch:
                del self._learned[partition]
        for gone in (self.breakers.keys() | self.permits.keys()) - set(self.addresses):
            self.breakers.pop(gone, None)
            self.permits.pop(gone, None)
        self.changed.set_result(None)
        self.changed = self.changed.get_loop().create_future()
        return True

    def saw(self, partition: int | None, epoch: int | None, version: int | None) -> None:
        """Requests a newer topology if a response shows that there is one."""
        route = self._route(partition)
        if (route and (epoch or 0) > route.epoch) or (version or 0) > self.topology.version:
            self.wanted.set()

    def note_index(self, partition: int, index: int) -> None:
        """Makes later session reads of a partition reflect at least this offset."""
        self.indexes[partition] = max(index, self.indexes.get(partition, 0))

    def learn(self, partition: int, epoch: int, leader: str) -> None:
        known = self.epoch(partition)
        if known is not None and known < epoch:
            self._learned[partition] = (epoch, leader)

    def epoch(self, partition: int | None) -> int | None:
        if partition in self._learned:
            return self._learned[partition][0]
        return route.epoch if (route := self._route(partition)) else None

    def leader(self, partition: int | None) -> str | None:
        """Returns the address of the leader, if it is known."""
        if partition in self._learned:
            return self._learned[partition][1]
        route = self._route(partition)
        node = self.topology.nodes.get(route.leader) if route and route.leader else None
        return node.address if node else None

    def replicas(self, partition: int | None) -> list[str]:
        route, nodes = self._route(partition), self.topology.nodes
        return [nodes[node].address for node in route.replicas if node in nodes] if route else []

    def admits(self, address: str) -> bool:
        """Returns True if a request to `address` may succeed."""
        breaker = self.breakers.get(address)
        is_blocked = address in self.dead or (breaker is not None and not breaker.admits(monotonic()))
        return not is_blocked and self._settings.may_ask(address)

    def choose(self, leader: str | None, replicas: list[str], failed: Collection[str]) -> tuple[str, bool]:
        """Returns an address, and whether it was chosen as the leader."""
        # If all nodes seem bad, the network or the whole cluster is probably the cause, and any node may respond.
        conditions: list[Callable[[str], bool]] = [
            lambda address: address not in failed and self.admits(address),
            self.admits,
            lambda address: address not in failed and self._settings.may_ask(address),
            self._settings.may_ask,
        ]
        for is_good in conditions:
            if leader is not None and is_good(leader):
                return leader, True
            if good := list(filter(is_good, replicas)) or list(filter(is_good, self.addresses)):
                return RANDOM.choice(good), False
        return self.addresses[0], False

    def any_address(self, failed: Collection[str] = ()) -> str:
        return self.choose(None, [], failed)[0]

    def _route(self, partition: int | None) -> Route | None:
        routes = self.topology.routes
        return routes[partition] if partition is not None and 0 <= partition < len(routes) else None
