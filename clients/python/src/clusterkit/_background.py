"""The event loop that runs the calls of all blocking clients of a process, in a daemon thread."""

import asyncio
import functools
import os
import selectors
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Concatenate, override

from .limits import SIGNAL_CHECK_INTERVAL

_lock = threading.RLock()  # reentrant, because a signal handler may stop a worker
_loop: asyncio.AbstractEventLoop | None = None
_thread: threading.Thread | None = None
_inherited: list[asyncio.AbstractEventLoop | None] = []  # one for each ancestor process


class _Resolver(ThreadPoolExecutor):
    """Runs the loop's lookups of host names. The standard executor refuses them once the main thread has returned."""

    @override
    def submit[**P, T](self, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        with suppress(RuntimeError):
            return super().submit(work, *args, **kwargs)
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def resolve() -> None:
            try:
                future.set_result(work(*args, **kwargs))
            except Exception as error:
                future.set_exception(error)

        threading.Thread(target=resolve, name="clusterkit-resolver", daemon=True).start()
        return future


def background_loop() -> asyncio.AbstractEventLoop:
    global _loop, _thread
    with _lock:
        if _loop is None:
            # Unlike epoll, poll has no state in the kernel that a child process could change for its parent.
            has_poll = hasattr(selectors, "PollSelector")
            loop = asyncio.SelectorEventLoop(selectors.PollSelector()) if has_poll else asyncio.new_event_loop()
            loop.set_default_executor(_Resolver())
            _thread = threading.Thread(target=loop.run_forever, name="clusterkit", daemon=True)
            _thread.start()
            _loop = loop
        return _loop


def _reset_after_fork() -> None:
    """The thread doesn't exist in a child process. Its loop is kept, so that no finalizer uses the parent's sockets."""
    global _lock, _loop, _thread
    _inherited.append(_loop)
    _lock, _loop, _thread = threading.RLock(), None, None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)


def run[T](call: Coroutine[Any, Any, T]) -> T:
    """Waits for a call. If the wait is interrupted, as by Ctrl-C, the call is cancelled."""
    if threading.current_thread() is _thread:
        call.close()
        raise RuntimeError("a blocking call would block the client's own thread; pass lists instead of generators")
    if sys.is_finalizing():
        call.close()
        raise RuntimeError("the interpreter is exiting, so the client's thread has ended; use `atexit` for last calls")
    loop, ended = background_loop(), threading.Event()
    started: list[asyncio.Task[T]] = []

    def start() -> None:
        started.append(task := loop.create_task(call))
        task.add_done_callback(lambda _: ended.set())

    # Unlike with `run_coroutine_threadsafe`, there is no moment at which the call runs but can't be cancelled.
    try:
        loop.call_soon_threadsafe(start)
        while not ended.wait(SIGNAL_CHECK_INTERVAL):
            pass
    except BaseException:
        loop.call_soon_threadsafe(lambda: started and started[0].cancel())
        raise
    return started[0].result()


class Blocking[A]:
    """Base class of the blocking counterpart of an asynchronous class."""

    def __init__(self, inner: A) -> None:
        self._inner = inner

    def __repr__(self) -> str:
        return repr(self._inner).replace("Async", "", 1)


def blocking[A, **P, T](
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Blocking[A], P], T]:
    """Returns the blocking counterpart of a method, with the same parameters and documentation."""

    @functools.wraps(method)
    def call(self: Blocking[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run(method(self._inner, *args, **kwargs))

    return call


def closing[A](method: Callable[[A], Coroutine[Any, Any, None]]) -> Callable[[Blocking[A]], None]:
    """Like `blocking`, for `close`. Finalizers call it too: in any thread, and while the interpreter exits."""

    @functools.wraps(method)
    def close(self: Blocking[A], /) -> None:
        if sys.is_finalizing():
            return
        if threading.current_thread() is _thread:
            asyncio.run_coroutine_threadsafe(method(self._inner), background_loop())
        else:
            run(method(self._inner))

    return close
