"""The blocking client: the methods of the asynchronous classes, run in the background loop."""

import asyncio
import copy
import inspect
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Self

from . import limits
from ._background import Blocking, background_loop, blocking, closing, run
from ._call import Read
from ._client import AsyncClient
from ._entry import Entry
from ._graph import AsyncGraph
from ._job import Job
from ._queue import AsyncQueue
from ._scope import Ack
from ._settings import CertificateAuthority
from ._watch import AsyncWatch, Change
from ._wire import Data, Duration
from ._worker import AsyncWorker, check_finished, check_handler, is_mock
from .errors import InvalidArgumentError

_ASYNC_HANDLER = "the handler is a coroutine function; use it with AsyncClient"


class Watch(Blocking[AsyncWatch]):
    """An iterator of changes, and a context manager that closes the watch; see `AsyncWatch`."""

    next = blocking(AsyncWatch.next)
    close = closing(AsyncWatch.close)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        if (change := self.next()) is None:
            raise StopIteration
        return change

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Worker(Blocking[AsyncWorker]):
    """Processes the jobs of a queue in threads; see `AsyncWorker`.

    A thread can't be cancelled. Instead, the event that the handler gets is set, and its result is ignored. The
    handler counts against the concurrency until it returns.
    """

    def __init__(
        self,
        queue: AsyncQueue,
        handler: Callable[[Job, threading.Event], object],
        concurrency: int,
        visibility: Duration,
    ) -> None:
        check_handler(handler, "job", "cancelled")
        if not is_mock(handler) and inspect.iscoroutinefunction(handler):
            raise InvalidArgumentError(_ASYNC_HANDLER)
        super().__init__(queue.worker(self._handle, concurrency=concurrency, visibility=visibility))
        self._handler, self._concurrency = handler, concurrency
        # At most `concurrency` calls wait here. `None` ends a thread.
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()

    def run(self) -> None:
        """Processes jobs until `stop` is called, then waits for the running ones. Ctrl-C cancels the handlers."""
        try:
            # A `ThreadPoolExecutor` would refuse every job once the main thread has returned.
            for number in range(self._concurrency):
                threading.Thread(target=self._run_calls, name=f"clusterkit-handler-{number}").start()
            run(self._inner.run())
        finally:
            for _ in range(self._concurrency):
                self._calls.put(None)

    def stop(self) -> None:
        """Makes the worker lease no more jobs. Returns at once. Safe in any thread, and in a signal handler."""
        background_loop().call_soon_threadsafe(self._inner.stop)

    def _run_calls(self) -> None:
        while call := self._calls.get():
            call()

    async def _handle(self, job: Job) -> None:
        cancelled = threading.Event()
        outcome: Future[BaseException | None] = Future()
        self._calls.put(lambda: outcome.set_result(self._call_handler(job, cancelled)))
        thread = asyncio.wrap_future(outcome)
        try:
            await asyncio.wait([thread])
        except asyncio.CancelledError:
            cancelled.set()
            await asyncio.wait([thread])
            raise
        if (error := thread.result()) is not None:
            # `SystemExit` would end the background loop.
            advice = "to fail a job, raise a subclass of Exception"
            raise error if isinstance(error, Exception) else RuntimeError(f"the handler raised {error!r}; {advice}")

    def _call_handler(self, job: Job, cancelled: threading.Event) -> BaseException | None:
        try:
            check_finished(self._handler(job, cancelled), _ASYNC_HANDLER)
        except BaseException as error:
            return error
        return None


class Queue(Blocking[AsyncQueue]):
    """A work queue; see `AsyncQueue`."""

    enqueue = blocking(AsyncQueue.enqueue)
    enqueue_many = blocking(AsyncQueue.enqueue_many)
    lease = blocking(AsyncQueue.lease)
    ready = blocking(AsyncQueue.ready)
    ack = blocking(AsyncQueue.ack)
    nack = blocking(AsyncQueue.nack)
    extend = blocking(AsyncQueue.extend)
    stats = blocking(AsyncQueue.stats)
    delete = blocking(AsyncQueue.delete)

    @property
    def name(self) -> str:
        """The name of the queue."""
        return self._inner.name

    def worker(
        self,
        handler: Callable[[Job, threading.Event], object],
        *,
        concurrency: int = 1,
        visibility: Duration = limits.VISIBILITY_DEFAULT,
    ) -> Worker:
        """Creates a worker that calls `handler(job, cancelled)` in up to `concurrency` threads. Start it with `run`.

        The event `cancelled` is set if the lease is lost, the client is closed or `run` is interrupted; the handler
        should then return.
        """
        return Worker(self._inner, handler, concurrency, visibility)


class Graph(Blocking[AsyncGraph]):
    """Nodes and directed edges; see `AsyncGraph`."""

    execute = blocking(AsyncGraph.execute)
    create_node = blocking(AsyncGraph.create_node)
    create_edge = blocking(AsyncGraph.create_edge)
    node = blocking(AsyncGraph.node)
    edge = blocking(AsyncGraph.edge)
    query = blocking(AsyncGraph.query)


class Client(Blocking[AsyncClient]):
    """A blocking client of one cluster, with the arguments, methods and errors of `AsyncClient`.

    Create one and share it among threads. After a fork, it opens new connections and sessions in the child process.
    Ctrl-C cancels the running call; the outcome of a write is then unknown.
    """

    def __init__(
        self,
        seeds: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca: CertificateAuthority | None = None,
        namespace: str | None = None,
        timeout: Duration = limits.TIMEOUT_DEFAULT,
        read: Read = "linearizable",
        ack: Ack = "quorum",
        partitions: int | None = None,
        requests_per_node_max: int = limits.REQUESTS_PER_NODE_DEFAULT,
    ) -> None:
        inner = AsyncClient(
            seeds,
            token=token,
            ca=ca,
            namespace=namespace,
            timeout=timeout,
            read=read,
            ack=ack,
            partitions=partitions,
            requests_per_node_max=requests_per_node_max,
        )
        super().__init__(inner)

    get = blocking(AsyncClient.get)
    get_entry = blocking(AsyncClient.get_entry)
    exists = blocking(AsyncClient.exists)
    ttl = blocking(AsyncClient.ttl)
    set = blocking(AsyncClient.set)
    compare_and_set = blocking(AsyncClient.compare_and_set)
    set_unconfirmed = blocking(AsyncClient.set_unconfirmed)
    getset = blocking(AsyncClient.getset)
    delete = blocking(AsyncClient.delete)
    incr = blocking(AsyncClient.incr)
    decr = blocking(AsyncClient.decr)
    append = blocking(AsyncClient.append)
    expire = blocking(AsyncClient.expire)
    persist = blocking(AsyncClient.persist)
    get_many = blocking(AsyncClient.get_many)
    set_many = blocking(AsyncClient.set_many)
    scan_page = blocking(AsyncClient.scan_page)
    delete_prefix = blocking(AsyncClient.delete_prefix)
    topology = blocking(AsyncClient.topology)
    connect = blocking(AsyncClient.connect)
    close = closing(AsyncClient.close)

    def scan(self, prefix: Data = b"", *, page_entries: int = limits.PAGE_ENTRIES_MAX) -> Iterator[Entry]:
        """Iterates over the entries whose keys begin with `prefix`; see `AsyncClient.scan`."""
        page, cursor = self.scan_page(prefix, page_entries=page_entries)
        yield from page
        while cursor is not None:
            page, cursor = self.scan_page(prefix, cursor=cursor, page_entries=page_entries)
            yield from page

    def watch(self, prefix: Data = b"") -> Watch:
        """Watches the keys that begin with `prefix`. All changes after this call has returned are reported."""
        return Watch(run(self._inner.watch(prefix)))

    def with_options(
        self,
        *,
        namespace: str | None = None,
        timeout: Duration | None = None,
        read: Read | None = None,
        ack: Ack | None = None,
    ) -> Self:
        """Returns a cheap copy with other options. It shares the connections and the token; closing it closes both."""
        client = copy.copy(self)
        client._inner = self._inner.with_options(namespace=namespace, timeout=timeout, read=read, ack=ack)
        return client

    def queue(self, name: str) -> Queue:
        """Returns a work queue. Its name has 1 to 128 ASCII letters, digits, `.`, `_`, `-` and `:`."""
        return Queue(self._inner.queue(name))

    @property
    def graph(self) -> Graph:
        """The graph of the namespace."""
        return Graph(self._inner.graph)

    def set_token(self, token: str) -> None:
        """Replaces the token for all further requests. Use a token of the same user, who owns the open sessions."""
        self._inner.set_token(token)

    def __enter__(self) -> Self:
        run(self._inner.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
