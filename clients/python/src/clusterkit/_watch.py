"""Watches, which report the changes of keys."""

import asyncio
import json
from collections import deque
from dataclasses import dataclass
from datetime import datetime
from itertools import count
from time import monotonic
from typing import Any, Literal, Self

from . import limits
from ._cluster import Cluster, closed_error
from ._http import Request, Stream, abandon
from ._reply import Reply, protocol_error, refuse_foreign_404
from ._retry import RANDOM, AttemptError, FailedAttempts, Failure, backoff
from ._scope import Scope
from ._sse import EventParser, StreamEvent
from ._wire import MALFORMED, Duration, optional_bytes, parse_time, required_bytes, seconds, typed, with_query
from .errors import ClosedError


@dataclass(frozen=True, slots=True)
class Change:
    """A change of a watched key.

    Attributes:
        kind: `lost` means that changes were missed: read the watched keys of `partition` again.
        partition: The partition of the key.
        key: The key. Empty for `lost`.
        version: The version of the change. 0 for `lost`.
        value: The new value of a `put`. None if it is larger than 64 KiB: read the key then.
        expires_at: When the key of a `put` expires.
    """

    kind: Literal["put", "deleted", "expired", "lost"]
    partition: int
    key: bytes = b""
    version: int = 0
    value: bytes | None = None
    expires_at: datetime | None = None


class AsyncWatch:
    """An asynchronous iterator of changes, and a context manager that closes the watch.

    Each change is reported once, and the changes of one key in order, also after a failover. If no node accepts the
    watch before the deadline, iteration raises `UnavailableError`; iterate again to continue. Cancellation loses no
    change. The watch reads from its connection only while its consumer waits.
    """

    def __init__(self, scope: Scope, cluster: Cluster, prefix: bytes) -> None:
        self._scope, self._cluster = scope, cluster
        self._target = with_query("/v1/kv/watch", {"ns": scope.namespace, "prefix": prefix})
        self._positions: dict[str, str] = {}  # where to continue, by partition
        self._stream: Stream | None = None
        self._address, self._was_dead = "", False  # the node of the stream, and its state when it was last checked
        self._has_died = False  # True if that node was newly shown as dead since the stream was opened
        self._has_answered = False  # True once that node has responded to the request for the stream
        self._parser = EventParser()
        self._pending: list[Change] = []  # of a command whose last change hasn't arrived yet
        self._ready: deque[Change] = deque()  # filled only while it is empty, from one chunk of the stream
        self._reading: asyncio.Task[None] | None = None
        self._is_closed = False

    @classmethod
    async def _start(cls, scope: Scope, prefix: bytes) -> Self:
        until = monotonic() + scope.timeout
        watch = cls(scope, await scope.connector.cluster(until), prefix)
        try:
            await watch._connect(until)
        except BaseException:
            watch._disconnect()
            raise
        return watch

    async def next(self, timeout: Duration | None = None) -> Change | None:
        """Waits for the next change. Returns None if `timeout` passes first, or if the watch is closed."""
        if self._cluster.is_left_behind:
            raise ClosedError("the watch belongs to another process or event loop; start a new one")
        until = None if timeout is None else monotonic() + seconds(timeout)
        while not self._ready and not self._is_closed:
            reading = self._reading = self._reading or self._cluster.http.start(self._read())
            done, _ = await asyncio.wait([reading], timeout=None if until is None else until - monotonic())
            if not done:
                return None
            if self._reading is reading:
                self._reading = None
                if self._cluster.http.is_closed:
                    raise closed_error()
                reading.result()
        return None if self._is_closed else self._ready.popleft()

    async def close(self) -> None:
        """Ends the watch, and any iteration that is waiting."""
        self._is_closed = True
        reading, self._reading = self._reading, None
        if self._cluster.is_left_behind:
            return
        self._disconnect()
        if reading is not None:
            abandon(reading)
            await asyncio.wait([reading])

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        if (change := await self.next()) is None:
            raise StopAsyncIteration
        return change

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _read(self) -> None:
        if self._stream is None:
            self._cluster.router.wanted.set()  # the node may be cut off from the cluster
            # Without a delay, a node that ends each stream at once would cause a busy loop.
            await asyncio.sleep(backoff(0, RANDOM.random()))
            await self._connect(monotonic() + self._scope.timeout)
            return
        watchdog = self._cluster.http.start(self._disconnect_after_node_died())
        try:
            async with asyncio.timeout(limits.STREAM_SILENCE_MAX):
                await self._receive(self._stream)
        except AttemptError, TimeoutError:
            self._disconnect()
        finally:
            watchdog.cancel()

    async def _connect(self, until: float) -> None:
        """Opens the stream at any node. Tries other nodes until the deadline."""
        router, http = self._cluster.router, self._cluster.http
        attempts, failed = FailedAttempts(), set[str]()
        for earlier in count():
            address = router.any_address(failed)
            # Half of the remaining time, so that a node that hangs leaves some for others.
            patience = min((until - monotonic()) / 2, limits.STREAM_OPEN_TIMEOUT)
            router.breakers[address].sent(monotonic())
            self._has_answered = False
            try:
                return await http.within(patience, self._open(address, attempts.request_id))
            except AttemptError as error:
                self._disconnect()
                if not self._has_answered:
                    router.breakers[address].failed(monotonic())
                attempts.add(address, error)
                failed.add(address)
            if http.is_closed:
                raise closed_error()
            if monotonic() + (pause := backoff(earlier, RANDOM.random())) >= until:
                raise attempts.unavailable()
            await asyncio.sleep(pause)

    async def _open(self, address: str, request_id: str) -> None:
        headers = {"accept": "text/event-stream", "x-request-id": request_id}
        request = Request("POST", self._target, headers, ",".join(self._positions.values()).encode())
        self._address, self._was_dead, self._has_died = address, address in self._cluster.router.dead, False
        stream = await self._cluster.http.open(address, request)
        if self._is_closed:
            stream.close()
            return
        refusal = refuse_foreign_404(await stream.collect()) if stream.status != 200 else None
        self._cluster.router.breakers[address].answered()
        self._has_answered = True
        if refusal is not None:
            reply = Reply(refusal, request_id)
            if reply.problem and reply.problem.failure():
                raise AttemptError(Failure.NOT_DONE, reply.problem.detail)
            raise reply.refusal() or protocol_error(f"unexpected status {stream.status}", request_id)
        self._disconnect()
        self._stream = stream
        # The first event has the position from which changes are reported.
        while not await self._receive(stream):
            pass

    async def _disconnect_after_node_died(self) -> None:
        """Runs beside a read, and shortens its silence limit once the node is newly shown as dead.

        A node that was already shown as dead was the last choice, so the watch would only connect to it again.
        """
        router = self._cluster.router
        while not self._has_died:
            was_dead, self._was_dead = self._was_dead, self._address in router.dead
            self._has_died = self._was_dead and not was_dead
            if not self._has_died:
                await asyncio.wait([router.changed])
        # In two steps, so that a blocked event loop can't use up the limit before the read sees the buffered data.
        for _ in range(2):
            await asyncio.sleep(limits.DEAD_STREAM_SILENCE_MAX / 2)
        self._disconnect()  # also ends the read

    def _disconnect(self) -> None:
        if self._stream is not None:
            self._stream.close()
        self._stream, self._parser, self._pending = None, EventParser(), []

    async def _receive(self, stream: Stream) -> bool:
        """Reads one chunk of the stream. Returns True if it has completed an event."""
        if not (chunk := await stream.read()) or stream is not self._stream:
            raise AttemptError(Failure.UNKNOWN, "the stream has ended")
        events = self._parser.feed(chunk)
        try:
            for event in events:
                self._handle_event(event)
        except MALFORMED as error:
            self._disconnect()
            raise protocol_error("the events of the watch have an unexpected format") from error
        return bool(events)

    def _handle_event(self, event: StreamEvent) -> None:
        positions = event.id
        if event.data is not None:
            body = json.loads(event.data)
            positions = body.get("position") if positions is None else positions
            self._pending.append(_parse_change(body))
        # Only the last change of a command has a position. Until then, a reconnect reports the command again.
        if positions is not None:
            self._positions.update((each.partition(":")[0], each) for each in positions.split(",") if each)
            self._ready.extend(self._pending)
            self._pending.clear()
        elif len(self._pending) > limits.WATCH_PENDING_MAX:
            raise ValueError("too many changes without a position")


def _parse_change(body: Any) -> Change:
    partition = typed(body["partition"], int)
    if body["kind"] not in ("put", "deleted", "expired"):
        # A newer node may report other kinds of changes: reading the keys again shows their effect.
        return Change("lost", partition)
    key, version = required_bytes(body, "key"), typed(body["version"], int)
    value, expires_at = optional_bytes(body, "value"), parse_time(body.get("expires_at"))
    return Change(body["kind"], partition, key, version, value, expires_at)
