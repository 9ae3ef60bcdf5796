"""Client for ClusterKit: a replicated key-value store, work queues and a graph store.

`Client` blocks and can be shared among threads. `AsyncClient` has the same methods for asyncio.
"""

import pkgutil

from ._call import Read
from ._client import AsyncClient, PartitionedClient
from ._entry import Entry
from ._graph import AsyncGraph, ChangedElement, GraphEdge, GraphNode, GraphResults
from ._http import VERSION as __version__
from ._job import Job, NewJob
from ._queue import AsyncQueue, QueueStats
from ._scope import Ack
from ._sync import Client, Graph, Queue, Watch, Worker
from ._topology import Node, Route, Topology
from ._watch import AsyncWatch, Change
from ._wire import Data, Duration
from ._worker import AsyncWorker, RetryLater
from .errors import (
    AlreadyExistsError,
    BatchError,
    ClosedError,
    ClusterKitError,
    ConflictError,
    DeniedError,
    InvalidArgumentError,
    LeaseLostError,
    NoSpaceError,
    NotANumberError,
    NotFoundError,
    NumberOverflowError,
    OutcomeUnknownError,
    OverloadedError,
    ProtocolError,
    RefusedError,
    TooLargeError,
    UnavailableError,
    VersionMismatchError,
)

# Code that is generated from the gRPC schema is in packages such as `clusterkit.cluster`, in another directory.
__path__ = pkgutil.extend_path(__path__, __name__)

__all__ = [
    "Ack",
    "AlreadyExistsError",
    "AsyncClient",
    "AsyncGraph",
    "AsyncQueue",
    "AsyncWatch",
    "AsyncWorker",
    "BatchError",
    "Change",
    "ChangedElement",
    "Client",
    "ClosedError",
    "ClusterKitError",
    "ConflictError",
    "Data",
    "DeniedError",
    "Duration",
    "Entry",
    "Graph",
    "GraphEdge",
    "GraphNode",
    "GraphResults",
    "InvalidArgumentError",
    "Job",
    "LeaseLostError",
    "NewJob",
    "NoSpaceError",
    "Node",
    "NotANumberError",
    "NotFoundError",
    "NumberOverflowError",
    "OutcomeUnknownError",
    "OverloadedError",
    "PartitionedClient",
    "ProtocolError",
    "Queue",
    "QueueStats",
    "Read",
    "RefusedError",
    "RetryLater",
    "Route",
    "TooLargeError",
    "Topology",
    "UnavailableError",
    "VersionMismatchError",
    "Watch",
    "Worker",
    "__version__",
]
