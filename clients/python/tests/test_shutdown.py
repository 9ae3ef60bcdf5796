"""Clients and workers while their program shuts down."""

import asyncio
import subprocess
import sys
import threading
import unittest
from collections.abc import AsyncIterator
from time import monotonic
from unittest.mock import AsyncMock, Mock, patch

import clusterkit as ck
from clusterkit._cluster import Connector, closed_error
from clusterkit._settings import Settings

PATIENCE = 60


def work_after_the_main_thread() -> None:
    """Starts a worker whose only job arrives when the main thread has returned."""
    queue, has_started = AsyncMock(_wait_closed=asyncio.Event().wait), threading.Event()

    async def lease(*_: object, **__: object) -> list[Mock]:
        has_started.set()
        threading.main_thread().join()
        worker.stop()
        return [Mock()]

    queue.lease = lease
    queue.worker = lambda handler, **options: ck.AsyncWorker(queue, handler, **options)
    worker = ck.Worker(queue, lambda *_: print("handled"), 1, PATIENCE)
    threading.Thread(target=worker.run).start()
    has_started.wait()


def output_of(program: str) -> str:
    return subprocess.check_output([sys.executable, "-c", program], timeout=PATIENCE, text=True)


class ShutdownTest(unittest.IsolatedAsyncioTestCase):
    def test_a_worker_runs_handlers_after_the_main_thread_has_returned(self) -> None:
        self.assertEqual(subprocess.check_output([sys.executable, __file__], timeout=PATIENCE, text=True), "handled\n")

    def test_a_client_resolves_host_names_after_the_main_thread_has_returned(self) -> None:
        program = (
            "import atexit, clusterkit\n"
            "def call():\n"
            "    try: clusterkit.Client('localhost:1', timeout=0.3).get('a')\n"
            "    except Exception as error: print(type(error).__name__)\n"
            "atexit.register(call)\n"
            "call()"
        )
        self.assertEqual(output_of(program), "UnavailableError\n" * 2)

    def test_a_client_stays_open_for_exit_handlers(self) -> None:
        program = (
            "import asyncio, atexit, clusterkit\n"
            "from unittest.mock import patch\n"
            "atexit.register(lambda: print(close.call_count))\n"
            "close = patch('clusterkit._cluster.Cluster.close_soon').start()\n"
            "patch('clusterkit._cluster.Cluster.connect').start()\n"
            "connector = clusterkit._cluster.Connector(clusterkit._settings.Settings('a:1', None, None, None, 1))\n"
            "asyncio.run(connector.cluster(0))"
        )
        self.assertEqual(output_of(program), "0\n")

    def test_closing_a_client_while_the_interpreter_exits_does_not_hang(self) -> None:
        program = (
            "import clusterkit, contextlib\n"
            "def hold():\n"
            "    with contextlib.closing(clusterkit.Client('a:1')): yield\n"
            "clusterkit.Client('a:1').close()\n"
            "next(held := hold())"
        )
        ended = subprocess.run([sys.executable, "-c", program], timeout=PATIENCE, capture_output=True, check=True)
        self.assertEqual(ended.stderr, b"")

    def test_a_worker_fails_a_job_whose_exception_is_falsy(self) -> None:
        class EmptyError(Exception):
            def __len__(self) -> int:
                return 0

        def handle(*_: object) -> None:
            worker.stop()
            raise EmptyError

        queue = AsyncMock(lease=AsyncMock(return_value=[Mock()]), _wait_closed=asyncio.Event().wait)
        queue.worker = lambda handler, **options: ck.AsyncWorker(queue, handler, **options)
        worker = ck.Worker(queue, handle, 1, PATIENCE)
        with self.assertLogs():
            worker.run()
        queue.ack.assert_not_awaited()
        queue.nack.assert_awaited_once()

    def test_a_handler_of_the_wrong_kind_stops_the_worker_after_one_job(self) -> None:
        def run_async(queue: Mock, handler: Mock) -> None:
            asyncio.run(ck.AsyncWorker(queue, handler, 1, PATIENCE).run())

        def run_blocking(queue: Mock, handler: Mock) -> None:
            queue.worker = lambda handler, **options: ck.AsyncWorker(queue, handler, **options)
            ck.Worker(queue, handler, 1, PATIENCE).run()

        async def generate() -> AsyncIterator[None]:
            yield

        for run, handler, advice in (
            (run_async, Mock(return_value=None), "use `async def`"),
            (run_async, AsyncMock(return_value=asyncio.Event().wait()), "add `await`"),
            (run_blocking, Mock(return_value=asyncio.Event().wait()), "use it with AsyncClient"),
            (run_blocking, Mock(side_effect=lambda *_: (yield)), "remove `yield`"),
            (run_blocking, Mock(return_value=generate()), "remove `yield`"),
        ):
            lease = AsyncMock(side_effect=[[Mock()], AssertionError("a second lease")])
            queue = AsyncMock(lease=lease, _wait_closed=asyncio.Event().wait)
            with self.subTest(advice), self.assertLogs(), self.assertRaisesRegex(ck.InvalidArgumentError, advice):
                run(queue, handler)
            queue.ack.assert_not_awaited()
            queue.nack.assert_awaited_once()

    async def test_a_worker_gives_up_a_lease_when_its_client_is_closed(self) -> None:
        queue = Mock(extend=AsyncMock(side_effect=[closed_error(), AssertionError("a second attempt")]))
        await ck.AsyncWorker(queue, AsyncMock(), 1, 3 * PATIENCE)._hold(Mock(), monotonic() + PATIENCE)
        queue.extend.assert_awaited_once()

    async def test_closing_a_client_cancels_its_handlers_before_the_next_extension(self) -> None:
        client, has_started = ck.AsyncClient("a:1"), asyncio.Event()

        async def handle(_: ck.Job) -> None:
            has_started.set()
            await asyncio.Event().wait()

        lease = AsyncMock(side_effect=[[Mock()], closed_error()])
        with patch.object(ck.AsyncQueue, "lease", lease), patch("clusterkit._cluster.Cluster.connect"):
            running = asyncio.create_task(client.queue("q").worker(handle, visibility=6 * PATIENCE).run())
            await has_started.wait()
            with self.assertLogs(), self.assertRaises(ck.ClosedError):
                await client.close()
                await asyncio.wait_for(running, PATIENCE)

    async def test_a_client_connects_again_after_all_tasks_were_cancelled(self) -> None:
        connector, is_following = Connector(Settings("a:1", None, None, None, 1)), asyncio.Event()

        async def follow() -> None:
            is_following.set()
            await asyncio.Event().wait()

        follower = Mock(return_value=AsyncMock(follow=follow))
        with patch.multiple("clusterkit._cluster", Follower=follower, Router=Mock()):
            await connector.cluster(monotonic() + PATIENCE)
            await is_following.wait()
            await asyncio.wait([task for task in asyncio.all_tasks() - {asyncio.current_task()} if task.cancel()])
            self.assertFalse((await connector.cluster(monotonic() + PATIENCE)).http.is_closed)
            await connector.close()


if __name__ == "__main__":
    work_after_the_main_thread()
