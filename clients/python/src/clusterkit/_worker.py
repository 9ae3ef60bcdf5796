"""Workers, which lease and process the jobs of a queue."""

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Collection, Coroutine
from contextlib import suppress
from time import monotonic
from typing import Any

from ._job import Job
from ._wire import Duration, seconds
from .errors import ClosedError, ClusterKitError, InvalidArgumentError, LeaseLostError, NotFoundError
from .limits import JOB_DELAY_MAX, JOBS_MAX, WORKER_PAUSE
lazy from ._queue import AsyncQueue  # `_queue` imports this module

_log = logging.getLogger("clusterkit")


class RetryLater(Exception):
    """Raised by a handler to have its job retried after `delay`. Counts as a failure of the job, but isn't logged.

    A delay of over 366 days counts as 366 days.
    """

    def __init__(self, delay: Duration, reason: str | BaseException = "the handler asked for a retry") -> None:
        super().__init__(delay, reason)
        self.delay = min(seconds(delay), JOB_DELAY_MAX)
        self.reason = _describe(reason)


class InvalidHandlerError(InvalidArgumentError):
    """The handler is of a kind that the worker can't run, so the worker stops."""


class AsyncWorker:
    """Processes the jobs of a queue. A job can be processed more than once, so handlers must be idempotent.

    If the handler returns, the job is acknowledged. If it raises an exception, the worker logs it to the logger
    `clusterkit`, and the queue retries the job. The lease is extended while the handler runs. If it is lost or runs
    out nevertheless, the handler is cancelled, because another worker may have the job. Closing the client also
    cancels the handler. A handler must not block the event loop, which extends the leases; use `asyncio.to_thread`.
    """

    def __init__(
        self, queue: AsyncQueue, handler: Callable[[Job], Awaitable[object]], concurrency: int, visibility: float
    ) -> None:
        if concurrency < 1 or visibility <= 0:
            raise InvalidArgumentError("`concurrency` or `visibility` is too low; use values greater than 0")
        check_handler(handler, "job")
        self._queue, self._handler, self._concurrency, self._visibility = queue, handler, concurrency, visibility
        self._running: set[asyncio.Task[None]] = set()
        self._stopped = asyncio.Event()
        self._has_run = False
        self._failure: InvalidHandlerError | None = None

    async def run(self) -> None:
        """Processes jobs until `stop` is called, then waits for the running ones. A worker runs once.

        Temporary errors are retried for as long as the worker runs; any other error is raised after the running jobs
        have ended. Cancelling this call cancels the handlers, and their jobs come back when the leases expire.
        If the handler isn't asynchronous, or its result is a coroutine or a generator, its job fails, and the worker
        stops with `InvalidArgumentError`.
        """
        if self._has_run:
            raise RuntimeError("this worker has been started before; create a new one")
        self._has_run = True
        stopped = asyncio.create_task(self._stopped.wait())
        try:
            try:
                await self._lease_until(stopped)
            except ClusterKitError:
                await _ended(self._running)
                raise
            await _ended(self._running)
            if self._failure is not None:
                raise self._failure
        finally:
            await _cancel([stopped, *self._running])

    def stop(self) -> None:
        """Makes the worker lease no more jobs. Returns at once; `run` returns when the running jobs have ended."""
        self._stopped.set()

    async def _lease_until(self, stopped: asyncio.Task[Any]) -> None:
        may_be_ready, is_failing = True, False
        while True:
            waiting = asyncio.create_task(self._wait(may_be_ready))
            try:
                await asyncio.wait([waiting, stopped], return_when=asyncio.FIRST_COMPLETED)
                if self._stopped.is_set():
                    return
                waiting.result()
                # `stop` doesn't cancel this request: it could lease jobs that no handler would get.
                may_be_ready, is_failing = await self._lease(), False
            except ClusterKitError as error:
                if not error.retryable:
                    raise
                if not is_failing:
                    _log.warning("could not lease jobs of queue %s, and will retry: %s", self._queue.name, error)
                may_be_ready = is_failing = True
                await asyncio.wait([stopped], timeout=WORKER_PAUSE)
            finally:
                await _cancel([waiting])

    async def _wait(self, is_ready: bool) -> None:
        """Waits until there is room for a job, and a job may be ready."""
        while len(self._running) >= self._concurrency:
            await asyncio.wait(self._running, return_when=asyncio.FIRST_COMPLETED)
        while not is_ready:
            try:
                is_ready = await self._queue.ready()
            except NotFoundError:
                await asyncio.sleep(WORKER_PAUSE)

    async def _lease(self) -> bool:
        """Starts as many jobs as there is room for. Returns False if none was ready."""
        until, room = monotonic() + self._visibility, min(self._concurrency - len(self._running), JOBS_MAX)
        try:
            jobs = await self._queue.lease(room, visibility=self._visibility)
        except NotFoundError:
            return False
        for job in jobs:
            self._running.add(task := asyncio.create_task(self._process(job, until)))
            task.add_done_callback(self._running.discard)
        return bool(jobs)

    async def _process(self, job: Job, until: float) -> None:
        handling, holding = asyncio.create_task(self._handle(job)), asyncio.create_task(self._hold(job, until))
        closed = asyncio.create_task(self._queue._wait_closed())
        try:
            done, _ = await asyncio.wait([handling, holding, closed], return_when=asyncio.FIRST_COMPLETED)
            if closed in done:
                _log.warning("the client is closed; giving up job %s of queue %s", job.id, self._queue.name)
                return
            if handling not in done:
                text = "lost the lease of job %s of queue %s; cancelling its handler; if frequent, raise `visibility`"
                _log.warning(text, job.id, self._queue.name)
                return
        finally:
            await _cancel([handling, holding, closed])
        await self._report(job, ("the handler was cancelled", None) if handling.cancelled() else handling.result())

    async def _handle(self, job: Job) -> tuple[str, float | None] | None:
        """Returns the reason and the retry delay if the handler fails."""
        try:
            result: object = self._handler(job)
            if not inspect.isawaitable(result):
                raise InvalidHandlerError("the handler returned no awaitable; use `async def`, without `yield`")
            check_finished(await result, "the handler returned a coroutine without running it; add `await`")
        except InvalidHandlerError as error:
            # The caller may never await the task that runs the worker.
            _log.error("the worker of queue %s is stopping: %s", self._queue.name, error)
            self._failure = error
            self.stop()
            return str(error), None
        except RetryLater as retry:
            return retry.reason, retry.delay
        except asyncio.CancelledError, GeneratorExit, KeyboardInterrupt, SystemExit:
            raise
        except BaseException as error:
            _log.exception("job %s of queue %s failed", job.id, self._queue.name)
            return _describe(error), None
        return None

    async def _hold(self, job: Job, until: float) -> None:
        """Extends the lease, which lasts at least until `until`. Returns when it can no longer be kept."""
        # The lease began before its response arrived, so a slow response leaves less than a third to wait.
        pause, is_failing = until - self._visibility * 2 / 3 - monotonic(), False
        with suppress(ClosedError, LeaseLostError, TimeoutError):
            while True:
                async with asyncio.timeout(until - monotonic()):
                    await asyncio.sleep(pause)
                    asked = monotonic()
                    try:
                        await self._queue.extend(job, self._visibility)
                        until, pause = asked + self._visibility, asked + self._visibility / 3 - monotonic()
                        is_failing = False
                    except ClosedError, LeaseLostError:
                        raise
                    except ClusterKitError as error:
                        if not is_failing:
                            _log.warning("could not extend the lease of job %s, and will retry: %s", job.id, error)
                        pause, is_failing = WORKER_PAUSE, True

    async def _report(self, job: Job, failure: tuple[str, float | None] | None) -> None:
        """Retries for the duration of a lease; after that, another worker may have the job."""
        until = monotonic() + self._visibility
        while True:
            try:
                if failure is None:
                    return await self._queue.ack(job)
                return await self._queue.nack(job, failure[0], delay=failure[1])
            except ClusterKitError as error:
                if not error.retryable or monotonic() >= until:
                    _log.warning(
                        "could not report the result of job %s of queue %s: %s", job.id, self._queue.name, error
                    )
                    return
            await asyncio.sleep(WORKER_PAUSE)


def is_mock(handler: object) -> bool:
    """Returns True if the handler pretends to be of another class. `inspect` then describes it wrongly."""
    return handler.__class__ is not type(handler)


def check_handler(handler: object, *parameters: str) -> None:
    """Refuses a handler that would fail every job, because it can't be called with these arguments."""
    if not callable(handler):
        raise InvalidArgumentError("the handler isn't callable; pass a function that processes a job")
    if is_mock(handler):
        return
    try:
        # A decorator may supply further arguments. Some built-in functions have no signature.
        with suppress(ValueError):
            inspect.signature(handler, follow_wrapped=False).bind(*parameters)
    except TypeError as error:
        expected = f"handler({', '.join(parameters)})"
        raise InvalidArgumentError(f"the handler has the wrong parameters ({error}); define `{expected}`") from None


def check_finished(result: object, coroutine_message: str) -> None:
    """Refuses a result that shows that the handler's work hasn't run, so that its job isn't acknowledged."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise InvalidHandlerError("the handler returned a generator, whose body would never run; remove `yield`")
    if isinstance(result, Coroutine):
        result.close()
        raise InvalidHandlerError(coroutine_message)


def _describe(failure: object) -> str:
    """Returns the reason that is stored with a failed job. Doesn't raise, so that the failure is always reported."""
    # The text of a group, as of a `TaskGroup`, only counts its exceptions.
    while isinstance(failure, BaseExceptionGroup):
        failure = failure.exceptions[0]
    if isinstance(failure, str):
        return failure
    with suppress(Exception):
        if text := str(failure):
            return text
    return type(failure).__name__


async def _ended(tasks: Collection[asyncio.Task[Any]]) -> None:
    if tasks:
        await asyncio.wait(tasks)


async def _cancel(tasks: Collection[asyncio.Task[Any]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
