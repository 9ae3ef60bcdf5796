"""The state that all calls of a client share, and its lifetime."""

import asyncio
import os
import weakref
from contextlib import suppress
from time import monotonic

from ._budget import RetryBudget
from ._follower import Follower
from ._http import Http
from ._retry import FailedAttempts
from ._router import Router
from ._settings import Settings
from .errors import ClosedError, InvalidArgumentError

_following: set[asyncio.Task[None]] = set()  # an event loop has only weak references to its tasks


def closed_error() -> ClosedError:
    return ClosedError("the client is closed; create a new one")


class Cluster:
    """The connections, sessions and topology of a client, which belong to one event loop in one process."""

    def __init__(self, settings: Settings, earlier: Cluster | None) -> None:
        self.loop = asyncio.get_running_loop()
        self.pid = os.getpid()
        self.http = Http(settings)
        self.router: Router = Router(settings, earlier.router if earlier else None)
        self.budget = RetryBudget(monotonic())
        self.closed = asyncio.Event()
        self._partitions = settings.partitions
        self._follower = Follower(self.router, self.http)
        self._task: asyncio.Task[None] | None = None
        self._connecting = asyncio.Lock()
        self._attempts = FailedAttempts()  # shared, so that calls which wait for another call can state the reason

    @property
    def is_left_behind(self) -> bool:
        return self.pid != os.getpid() or self.loop.is_closed()

    async def connect(self, until: float) -> None:
        """Loads the topology, unless this has been done."""
        if self._task is not None:
            return
        try:
            async with asyncio.timeout(until - monotonic()):
                await self._connecting.acquire()
        except TimeoutError:
            raise self._attempts.unavailable() from None
        try:
            if self._task is None:
                await self._load(until)
        finally:
            self._connecting.release()

    async def close(self) -> None:
        self.closed.set()
        if self._task is not None:
            self._task.cancel()
        await self.http.close()
        if self._task is not None:
            await asyncio.wait([self._task])

    def close_soon(self) -> None:
        """Closes the cluster from any thread."""
        if self._task is not None and not self.is_left_behind:
            with suppress(RuntimeError):  # the loop has just been closed
                self.loop.call_soon_threadsafe(self._task.cancel)

    async def _load(self, until: float) -> None:
        topology = await self._follower.load(self._attempts, until)
        if self._partitions not in (None, count := len(topology.routes)):
            raise InvalidArgumentError(
                f"the cluster has {count} partitions, not {self._partitions}; correct or remove `partitions`"
            )
        if self.http.is_closed:
            raise closed_error()
        self.router.adopt(topology)
        self._task = asyncio.create_task(self._follow(), name="clusterkit topology")
        _following.add(self._task)
        self._task.add_done_callback(_following.discard)

    async def _follow(self) -> None:
        try:
            await self._follower.follow()
        except asyncio.CancelledError:
            # Also reached when `asyncio.run` ends, or the client is collected, without a call of `close`.
            await self.http.close()
            raise


class Connector:
    """Connects at the first call, and again after a fork, in a later event loop, or if all tasks were cancelled.

    A child process must not continue the sessions of its parent: both would use the same request numbers.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._cluster: Cluster | None = None
        self._is_closed = False

    async def cluster(self, until: float) -> Cluster:
        if self._is_closed:
            raise closed_error()
        if (cluster := self._current()) is None:
            cluster = self._cluster = Cluster(self.settings, self._cluster)
            # Not at exit, where the program's own `atexit` handlers may still use the client.
            weakref.finalize(self, _close_soon, weakref.ref(cluster)).atexit = False
        await cluster.connect(until)
        return cluster

    async def close(self) -> None:
        cluster = self._current()
        self._is_closed = True
        if cluster is not None:
            await cluster.close()

    def _current(self) -> Cluster | None:
        if self._cluster is None or self._cluster.is_left_behind or self._cluster.http.is_closed:
            return None
        if self._cluster.loop is not asyncio.get_running_loop():
            raise RuntimeError("this AsyncClient is in use in another event loop; create one for each loop")
        return self._cluster


def _close_soon(reference: weakref.ref[Cluster]) -> None:
    if cluster := reference():
        cluster.close_soon()
