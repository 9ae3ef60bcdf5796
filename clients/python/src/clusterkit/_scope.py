"""The options that the calls of a client share."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from time import monotonic
from typing import Any, Literal, get_args

from ._call import Call, Read, RunningCall
from ._cluster import Cluster, Connector
from ._reply import Reply
from ._wire import typed
from .errors import InvalidArgumentError
from .limits import NAMESPACE_BYTES_MAX

Ack = Literal["quorum", "all"]
"""When a write is acknowledged: when all in-sync replicas have it on disk, or when every replica has."""

JSON_BODY = {"content-type": "application/json"}

_NAMESPACE = re.compile(rf"[A-Za-z0-9._-]{{1,{NAMESPACE_BYTES_MAX}}}")


@dataclass(frozen=True, slots=True)
class Scope:
    connector: Connector
    namespace: str | None
    timeout: float
    read: Read
    ack: Ack

    def __post_init__(self) -> None:
        if self.namespace is not None and not _NAMESPACE.fullmatch(self.namespace):
            raise InvalidArgumentError(
                f"invalid namespace; use 1 to {NAMESPACE_BYTES_MAX} ASCII letters, digits, `.`, `_` and `-`"
            )
        for name, value, known in (("read", self.read, get_args(Read)), ("ack", self.ack, get_args(Ack))):
            if value not in known:
                raise InvalidArgumentError(f"unknown `{name}` value {value!r}; use one of {', '.join(known)}")

    @property
    def ack_query(self) -> dict[str, str]:
        return {} if self.ack == "quorum" else {"ack": self.ack}

    async def cluster(self) -> Cluster:
        return await self.connector.cluster(monotonic() + self.timeout)

    async def run(self, call: Call) -> Reply:
        """Executes a call in the namespace. The deadline includes connecting."""
        return (await self._run(call))[1]

    async def run_with_places[T](self, call: Call, convert: Callable[[Any, str], T]) -> T:
        """Executes a call for many keys, and converts the body and the request id of its response.

        Later session reads reflect the offsets in the field `places`.
        """
        cluster, reply = await self._run(call)

        def parse(body: Any) -> T:
            for place in body.get("places", ()):
                cluster.router.note_index(typed(place["partition"], int), typed(place["index"], int))
            return convert(body, reply.request_id)

        return reply.json(parse)

    async def _run(self, call: Call) -> tuple[Cluster, Reply]:
        until = monotonic() + self.timeout
        cluster = await self.connector.cluster(until)
        if self.namespace is not None:
            call = replace(call, query={"ns": self.namespace, **call.query})
        return cluster, await RunningCall(cluster, call, until + call.wait).run()
