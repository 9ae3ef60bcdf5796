"""The key-value store."""

import math
from collections.abc import AsyncIterator, Hashable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from . import _wire as wire
from ._batch import Part, all_succeeded, run_batch, send_batch
from ._call import Call, CallKind
from ._entry import Entry, parse_entry
from ._http import Response
from ._reply import Reply
from ._scope import JSON_BODY, Scope
from ._watch import AsyncWatch
from ._wire import Data, Duration, Query, typed
from .errors import ClusterKitError, InvalidArgumentError, TooLargeError, VersionMismatchError
from .limits import PAGE_ENTRIES_MAX


class KeyValueCalls:
    """The methods of `AsyncClient` for keys."""

    _scope: Scope

    async def get(self, key: Data) -> bytes | None:
        """Returns the value of a key. None if the key doesn't exist."""
        entry = await self.get_entry(key)
        return None if entry is None else entry.value

    async def get_entry(self, key: Data) -> Entry | None:
        """Returns the value of a key with its version and expiry. None if the key doesn't exist."""

        def entry(response: Response) -> Entry:
            expires_at = wire.parse_time(response.headers.get("ck-expires-at"))
            return Entry(wire.to_bytes(key), response.body, _version(response), expires_at)

        reply = await self._read("GET", key)
        return None if reply.is_missing else reply.read(entry)

    async def exists(self, key: Data) -> bool:
        """Returns True if the key exists."""
        reply = await self._read("HEAD", key)
        if reply.is_missing:
            return False
        # A response without a version comes from another route, because a proxy has changed the path.
        reply.read(_version)
        return True

    async def ttl(self, key: Data) -> float | None:
        """Returns the seconds until a key expires: `math.inf` if it doesn't expire, None if it doesn't exist."""
        reply = await self._read("GET", key, "/ttl")
        if reply.is_missing:
            return None
        return reply.json(lambda body: math.inf if body.get("ttl") is None else wire.parse_duration(body["ttl"]))

    async def set(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        if_version: int | None = None,
        if_absent: bool = False,
        if_exists: bool = False,
    ) -> int:
        """Sets the value of a key, and returns the new version.

        The key expires after `ttl`. Without `ttl` or `keep_ttl`, an earlier expiry is removed. If the condition
        doesn't hold, `if_absent` raises `AlreadyExistsError`, and the others raise `VersionMismatchError`.
        """
        if keep_ttl and ttl is not None:
            raise InvalidArgumentError("`ttl` and `keep_ttl` are both set; use only one of them")
        query = {"ttl": wire.format_duration(ttl), "keep_ttl": "true" if keep_ttl else None}
        headers = _condition(if_version, if_absent=if_absent, if_exists=if_exists)
        reply = await self._write("PUT", key, "", query, value, headers)
        return reply.required(VersionMismatchError).read(_version)

    async def compare_and_set(self, key: Data, version: int, value: Data, *, ttl: Duration | None = None) -> int:
        """Sets the value if the key still has `version`, and returns the new version; see `set`."""
        return await self.set(key, value, ttl=ttl, if_version=typed(version, int))

    async def set_unconfirmed(self, key: Data, value: Data, *, ttl: Duration | None = None) -> None:
        """Sets the value without waiting for replication (`ack=leader`). The write is lost if the leader fails."""
        query = {"ack": "leader", "ttl": wire.format_duration(ttl)}
        (await self._write("PUT", key, "", query, value, kind=CallKind.UNNUMBERED)).required()

    async def getset(self, key: Data, value: Data) -> bytes | None:
        """Sets the value, removes the expiry, and returns the old value, which may have at most 16 KiB."""
        reply = await self._write("POST", key, "/getset", {}, value)
        return reply.json(lambda body: wire.optional_bytes(body, "old_value"))

    async def delete(self, key: Data, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns True if it existed. Raises `VersionMismatchError` unless it has `if_version`."""
        reply = await self._write("DELETE", key, "", {}, headers=_condition(if_version))
        return reply.required(VersionMismatchError).field("existed", bool)

    async def incr(self, key: Data, by: int = 1) -> int:
        """Adds to the decimal number at a key, and returns the result. A missing key counts as 0.

        Raises `NotANumberError` or `NumberOverflowError` unless the value and the result are 64-bit integers.
        """
        return (await self._write("POST", key, "/incr", {"by": by})).field("number", int)

    async def decr(self, key: Data, by: int = 1) -> int:
        """Subtracts from the decimal number at a key, and returns the result; see `incr`."""
        return (await self._write("POST", key, "/decr", {"by": by})).field("number", int)

    async def append(self, key: Data, value: Data) -> int:
        """Appends to the value of a key, and returns the new size in bytes. A missing key counts as empty."""
        return (await self._write("POST", key, "/append", {}, value)).field("value_bytes", int)

    async def expire(self, key: Data, ttl: Duration) -> bool:
        """Sets the time to live of a key. Returns False if the key doesn't exist."""
        return not (await self._write("POST", key, "/expire", {"ttl": wire.format_duration(ttl)})).is_missing

    async def persist(self, key: Data) -> bool:
        """Removes the expiry of a key. Returns False if the key had none, or doesn't exist."""
        reply = await self._write("POST", key, "/persist", {})
        return not reply.is_missing and reply.field("changed", bool)

    async def get_many(self, keys: Sequence[Data]) -> list[Entry | None]:
        """Returns the entry of each key, in order; None for a key that doesn't exist. The entries are no snapshot.

        If any key fails, this raises `BatchError` with the result of each key.
        """
        keys = wire.checked_list(keys.keys() if isinstance(keys, Mapping) else keys, "keys")
        router = (await self._scope.cluster()).router

        def leader(key: bytes) -> str | None:
            return router.leader(router.topology.partition_of(key))

        def destination(key: bytes) -> Hashable:
            # With `any`, each key is read separately, so that any of its replicas can respond.
            return key if self._scope.read == "any" and router.topology.key_hash else leader(key)

        pairs = ((key, b"") for key in keys)
        results = await run_batch(pairs, destination, lambda parts: self._get_parts(parts, leader(parts[0].key)))
        return all_succeeded(results, is_write=False)

    async def set_many(
        self, pairs: Mapping[str, Data] | Mapping[bytes, Data] | Sequence[tuple[Data, Data]]
    ) -> list[int]:
        """Sets many keys, and returns their new versions, in order. If a key occurs twice, either value may remain.

        The call isn't atomic. If any key fails, this raises `BatchError` with the result of each key.
        """
        pairs = wire.checked_pairs(pairs)
        topology = (await self._scope.cluster()).router.topology

        def destination(key: bytes) -> Hashable:
            return topology.partition_of(key) if topology.key_hash else key

        results = await run_batch(pairs, destination, self._set_parts)
        return all_succeeded(results, is_write=True)

    async def scan(self, prefix: Data = b"", *, page_entries: int = PAGE_ENTRIES_MAX) -> AsyncIterator[Entry]:
        """Iterates over the entries whose keys begin with `prefix`, and fetches one page at a time.

        Keys are sorted within each partition. A scan is no snapshot: a key that exists all the time is returned
        once; others may or may not be returned.
        """
        page, cursor = await self.scan_page(prefix, page_entries=page_entries)
        while True:
            for entry in page:
                yield entry
            if cursor is None:
                return
            page, cursor = await self.scan_page(prefix, cursor=cursor, page_entries=page_entries)

    async def scan_page(
        self, prefix: Data = b"", *, cursor: str | None = None, page_entries: int = PAGE_ENTRIES_MAX
    ) -> tuple[list[Entry], str | None]:
        """Returns one page of a scan, which may be empty, and the cursor of the next page; None after the last."""

        def page(body: Any, _: str) -> tuple[list[Entry], str | None]:
            entries = [parse_entry(wire.required_bytes(item, "key"), item) for item in body["items"]]
            return entries, body.get("next_cursor")

        limit = max(1, min(page_entries, PAGE_ENTRIES_MAX))
        query: Query = {"prefix": wire.checked_prefix(prefix), "limit": limit, "cursor": cursor, "values": "true"}
        call = Call(CallKind.READ, "GET", "/v1/kv", query, read=self._scope.read)
        return await self._scope.run_with_places(call, page)

    async def delete_prefix(self, prefix: Data) -> int:
        """Deletes all keys that begin with `prefix`, and returns their number. An empty prefix selects all keys.

        The deletion isn't atomic. After an error, call this again to delete the remaining keys. After
        `OutcomeUnknownError`, the failed call may also still be under way, so use a new prefix for new keys.
        """
        encoded = wire.checked_prefix(prefix)
        query: Query = {**self._scope.ack_query, "prefix": encoded, "all": None if encoded else "true"}
        call = Call(CallKind.SWEEP, "DELETE", "/v1/kv", query)
        return await self._scope.run_with_places(call, lambda body, _: typed(body["deleted"], int))

    async def watch(self, prefix: Data = b"") -> AsyncWatch:
        """Watches the keys that begin with `prefix`. All changes after this call has returned are reported."""
        return await AsyncWatch._start(self._scope, wire.checked_prefix(prefix))

    async def _read(self, method: str, key: Data, noun: str = "") -> Reply:
        encoded = wire.checked_key(key)
        path = wire.key_path(encoded) + noun
        return await self._scope.run(Call(CallKind.READ, method, path, key=encoded, read=self._scope.read))

    async def _write(
        self,
        method: str,
        key: Data,
        verb: str,
        query: Query,
        value: Data = b"",
        headers: Mapping[str, str] | None = None,
        kind: CallKind = CallKind.WRITE,
    ) -> Reply:
        encoded, body = wire.checked_key(key), wire.checked_value(value)
        path, query = wire.key_path(encoded) + verb, {**self._scope.ack_query, **query}
        return await self._scope.run(Call(kind, method, path, query, headers or {}, body, key=encoded))

    async def _get_parts(self, parts: list[Part], leader: str | None) -> Sequence[Entry | ClusterKitError | None]:
        def found(part: Part, body: Any) -> Entry | None:
            return parse_entry(part.key, body["entry"]) if body["entry"]["found"] else None

        if all(part.key == parts[0].key for part in parts):
            return [await self.get_entry(parts[0].key)] * len(parts)
        call = _batch_call(CallKind.READ, [{"op": "get", **wire.bytes_field("key", part.key)} for part in parts])
        results = await send_batch(self._scope, replace(call, address=leader), parts, found)
        # After one key has used up its timeout, the others keep their errors, so that the timeouts don't add up.
        retries = True
        for at, result in enumerate(results):
            # The error may be about this key only, or about the size of the batch. Read the key alone, with retries.
            is_retryable = isinstance(result, ClusterKitError) and result.retryable
            if (retries and is_retryable) or isinstance(result, TooLargeError):
                try:
                    results[at] = await self.get_entry(parts[at].key)
                except ClusterKitError as error:
                    results[at], retries = error, retries and not error.retryable
        return results

    async def _set_parts(self, parts: list[Part]) -> Sequence[int | ClusterKitError]:
        if len(parts) == 1:
            return [await self.set(parts[0].key, parts[0].value)]
        operations = [
            {"op": "put", **wire.bytes_field("key", part.key), **wire.bytes_field("value", part.value)}
            for part in parts
        ]
        call = replace(_batch_call(CallKind.WRITE, operations), query=self._scope.ack_query, key=parts[0].key)
        return await send_batch(self._scope, call, parts, lambda _, body: typed(body["version"], int))


def _batch_call(kind: CallKind, operations: list[dict[str, str]]) -> Call:
    body = wire.to_json({"atomic": kind is CallKind.WRITE, "operations": operations})
    return Call(kind, "POST", "/v1/kv/batch", headers=JSON_BODY, body=body)


def _version(response: Response) -> int:
    return typed(response.number("etag"), int)


def _condition(if_version: int | None, *, if_absent: bool = False, if_exists: bool = False) -> dict[str, str]:
    if (if_version is not None) + if_absent + if_exists > 1:
        raise InvalidArgumentError("several conditions are set; use one of `if_version`, `if_absent` and `if_exists`")
    if if_version is not None:
        return {"if-match": f'"{if_version:d}"'}
    if if_absent:
        return {"if-none-match": "*"}
    return {"if-match": "*"} if if_exists else {}
