"""The graph store; docs/graph.md describes its operations and queries."""

import base64
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ._call import Call, CallKind
from ._hashing import hash_tag
from ._reply import Reply
from ._scope import JSON_BODY, Scope
from ._wire import checked_list, escaped, to_json
from .errors import InvalidArgumentError

_RANDOM_ID_BYTES = 10


@dataclass(frozen=True, slots=True)
class GraphNode:
    """A node. `cid` names this version of it. In the result of a walk, `depth` is its distance from the start."""

    id: str
    cid: str
    properties: dict[str, Any]
    depth: int | None = None


@dataclass(frozen=True, slots=True)
class GraphEdge:
    """An edge from the node `source` to the node `target`, which may not exist. `cid` names this version of it."""

    id: str
    cid: str
    label: str
    source: str
    target: str
    properties: dict[str, Any]


@dataclass(frozen=True, slots=True)
class ChangedElement:
    """A node or edge that an operation has changed, with the `cid` of its current or last version."""

    id: str
    cid: str


@dataclass(frozen=True, slots=True)
class GraphResults:
    """The results of a query.

    Attributes:
        nodes: The nodes that were found.
        edges: The edges that were found or followed.
        dangling: Ids of missing nodes that edges point to.
        groups: For a count, each value with its number.
        next_cursor: The `cursor` of the query for the next page.
        complete: True if the results have everything that the query asked for.
        limits_reached: The limits that ended the query early, with their values.
        missing_partitions: Partitions that didn't respond to a query with `partial`.
    """

    nodes: list[GraphNode]
    edges: list[GraphEdge]
    dangling: list[str]
    groups: list[tuple[Any, int]]
    next_cursor: str | None
    complete: bool
    limits_reached: dict[str, int]
    missing_partitions: list[int]


class AsyncGraph:
    """Nodes and directed edges. Their properties are JSON values or bytes. Reads are linearizable."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope

    async def execute(self, operations: Sequence[Mapping[str, Mapping[str, Any]]]) -> list[ChangedElement]:
        """Executes up to 512 operations in one partition, such as `{"create_node": {"id": "ann"}}`, all or none.

        Raises `AlreadyExistsError` or `NotFoundError` for an element that exists or doesn't, and
        `VersionMismatchError` for one that doesn't have the `cid` in `expect`.
        """
        operations = checked_list(operations, "operations")
        if not operations:
            return []
        match list(operations[0].values()):
            case [{"id": str(first)}]:
                body = {"operations": operations}
                reply = await self._post(CallKind.WRITE, "operations", body, first.encode())
                return reply.json(lambda body: [ChangedElement(each["id"], each["cid"]) for each in body["changed"]])
        raise InvalidArgumentError('the first operation is malformed; write it as in {"create_node": {"id": "ann"}}')

    async def create_node(self, id: str | None = None, properties: Mapping[str, Any] | None = None) -> ChangedElement:
        """Creates a node, with a random id unless one is given. Raises `AlreadyExistsError` if it exists."""
        node = {"id": secrets.token_hex(_RANDOM_ID_BYTES) if id is None else id, "properties": properties or {}}
        return (await self.execute([{"create_node": node}]))[0]

    async def create_edge(
        self,
        source: str,
        label: str,
        target: str,
        properties: Mapping[str, Any] | None = None,
        *,
        id: str | None = None,
    ) -> ChangedElement:
        """Creates an edge from an existing node. `id` needs the hash tag of `source`, and is random by default."""
        if id is None:
            id = f"{{{hash_tag(source.encode()).decode()}}}{secrets.token_hex(_RANDOM_ID_BYTES)}"
        edge = {"id": id, "label": label, "from": source, "to": target, "properties": properties or {}}
        return (await self.execute([{"create_edge": edge}]))[0]

    async def node(self, id: str) -> GraphNode | None:
        """Returns a node. None if it doesn't exist."""
        reply = await self._element("nodes", id)
        return None if reply.is_missing else reply.json(_parse_node)

    async def edge(self, id: str) -> GraphEdge | None:
        """Returns an edge. None if it doesn't exist."""
        reply = await self._element("edges", id)
        return None if reply.is_missing else reply.json(_parse_edge)

    async def query(self, query: Mapping[str, Any]) -> GraphResults:
        """Executes a query, such as `{"find": {"walk": {"start": ["ann"], "depth": 2}}}`."""
        return (await self._post(CallKind.READ, "query", query, None)).json(_parse_results)

    async def _element(self, kind: str, id: str) -> Reply:
        if not id:
            raise InvalidArgumentError("the id is empty; use at least one byte")
        return await self._scope.run(Call(CallKind.READ, "GET", f"/v1/graph/{kind}/{escaped(id)}", key=id.encode()))

    async def _post(self, kind: CallKind, route: str, body: Mapping[str, object], key: bytes | None) -> Reply:
        query = self._scope.ack_query if kind is CallKind.WRITE else {}
        return await self._scope.run(Call(kind, "POST", f"/v1/graph/{route}", query, JSON_BODY, to_json(body), key))


def _parse_value(value: Any) -> Any:
    match value:
        case {"/": {"bytes": str(encoded)}} if len(value) == 1:
            return base64.b64decode(encoded, padded=False)
        case dict():
            return _parse_map(value)
        case list():
            return [_parse_value(item) for item in value]
    return value


def _parse_map(values: Any) -> dict[str, Any]:
    return {name: _parse_value(item) for name, item in values.items()}


def _parse_node(body: Any) -> GraphNode:
    return GraphNode(body["id"], body["cid"], _parse_map(body["properties"]), body.get("depth"))


def _parse_edge(body: Any) -> GraphEdge:
    return GraphEdge(body["id"], body["cid"], body["label"], body["from"], body["to"], _parse_map(body["properties"]))


def _parse_results(body: Any) -> GraphResults:
    return GraphResults(
        nodes=[_parse_node(node) for node in body["nodes"]],
        edges=[_parse_edge(edge) for edge in body["edges"]],
        dangling=body["dangling"],
        groups=[(_parse_value(group["value"]), group["count"]) for group in body["groups"]],
        next_cursor=body.get("next_cursor"),
        complete=body["complete"],
        limits_reached={reached["limit"]: reached["max"] for reached in body["limits_reached"]},
        missing_partitions=body["missing_partitions"],
    )
