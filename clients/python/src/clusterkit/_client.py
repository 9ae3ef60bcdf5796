"""The client for asyncio."""

import copy
from collections.abc import Mapping, Sequence
from typing import Self

from ._call import Read
from ._cluster import Connector
from ._graph import AsyncGraph
from ._kv import KeyValueCalls
from ._queue import AsyncQueue
from ._scope import Ack, Scope
from ._settings import CertificateAuthority, Settings
from ._topology import Topology
from ._wire import Duration, seconds
from .limits import REQUESTS_PER_NODE_DEFAULT, TIMEOUT_DEFAULT


class AsyncClient(KeyValueCalls):
    """A client of one cluster, for asyncio. Create one and share it among the tasks of an event loop.

    It connects at its first call, or when `async with` enters it. Calls are retried until their deadline, and writes
    take effect once. Any call can raise `UnavailableError`, `OverloadedError`, `DeniedError` and `ProtocolError`, and
    a write also `OutcomeUnknownError`. The outcome of a write that you cancel is unknown, too.

    Args:
        seeds: Public addresses of any nodes, such as `10.0.0.1:8080`, as a list or separated by commas. Without a
            scheme, the client uses TLS if it has a token or a CA. Only without seeds, it reads the variables `CK_URL`
            (default `http://127.0.0.1:8080`), `CK_TOKEN` and `CK_CA`.
        token: The token from `clusterkit token create`. Without TLS, it is sent only to loopback addresses.
        ca: Certificate authorities in PEM format: the path of a file, or bytes. Default: the system's CAs.
        namespace: Each namespace has its own keys, queues and graph. Default: `default`.
        timeout: The deadline of each call, for all its attempts. Below 2 s, calls fail during an election.
        read: How recent reads of keys are. With `session`, they reflect all that this client has written or read,
            apart from the events of watches.
        ack: When writes of keys and graphs are acknowledged.
        partitions: If it is set, connecting raises `InvalidArgumentError` unless the cluster has this many.
        requests_per_node_max: Concurrent requests to one node. Further calls wait, at most until their deadline.
    """

    def __init__(
        self,
        seeds: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca: CertificateAuthority | None = None,
        namespace: str | None = None,
        timeout: Duration = TIMEOUT_DEFAULT,
        read: Read = "linearizable",
        ack: Ack = "quorum",
        partitions: int | None = None,
        requests_per_node_max: int = REQUESTS_PER_NODE_DEFAULT,
    ) -> None:
        connector = Connector(Settings(seeds, token, ca, partitions, requests_per_node_max))
        self._scope = Scope(connector, namespace, seconds(timeout), read, ack)

    def with_options(
        self,
        *,
        namespace: str | None = None,
        timeout: Duration | None = None,
        read: Read | None = None,
        ack: Ack | None = None,
    ) -> Self:
        """Returns a cheap copy with other options. It shares the connections and the token; closing it closes both."""
        client, old = copy.copy(self), self._scope
        namespace = old.namespace if namespace is None else namespace
        timeout = old.timeout if timeout is None else seconds(timeout)
        client._scope = Scope(old.connector, namespace, timeout, read or old.read, ack or old.ack)
        return client

    def queue(self, name: str) -> AsyncQueue:
        """Returns a work queue. Its name has 1 to 128 ASCII letters, digits, `.`, `_`, `-` and `:`."""
        return AsyncQueue(self._scope, name)

    @property
    def graph(self) -> AsyncGraph:
        """The graph of the namespace."""
        return AsyncGraph(self._scope)

    async def topology(self) -> Topology:
        """Returns the topology that the client keeps current in the background. Sends no request once connected."""
        return (await self._scope.cluster()).router.topology

    def set_token(self, token: str) -> None:
        """Replaces the token for all further requests. Use a token of the same user, who owns the open sessions."""
        self._scope.connector.settings.set_token(token)

    async def connect(self) -> None:
        """Connects now instead of at the first call, so that a wrong address or token shows at once."""
        await self._scope.cluster()

    async def close(self) -> None:
        """Closes all connections. Calls raise `ClosedError`, and writes that were sent `OutcomeUnknownError`."""
        await self._scope.connector.close()

    async def __aenter__(self) -> Self:
        try:
            await self.connect()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {','.join(self._scope.connector.settings.seeds)}>"


class PartitionedClient(AsyncClient):
    """An `AsyncClient` that is configured with a list of nodes and the expected number of partitions.

    Each item of `initial_nodes` has an `address`. Its `node_id` is ignored: the ids come from the cluster.
    """

    def __init__(
        self,
        *,
        initial_nodes: Sequence[Mapping[str, str]],
        partitions: int | None = None,
        timeout: Duration = TIMEOUT_DEFAULT,
        token: str | None = None,
        ca: CertificateAuthority | None = None,
    ) -> None:
        seeds = [node.get("address", "") for node in initial_nodes]
        super().__init__(seeds, partitions=partitions, timeout=timeout, token=token, ca=ca)
