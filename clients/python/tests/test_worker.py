"""Workers of a queue whose calls are mocked."""

import asyncio
import unittest
from time import monotonic
from unittest.mock import ANY, AsyncMock, Mock

import clusterkit as ck

PATIENCE = 60


def mock_queue() -> AsyncMock:
    """Returns a queue that always has a job."""
    return AsyncMock(lease=AsyncMock(return_value=[Mock()]), _wait_closed=asyncio.Event().wait)


async def fail_one_job(error: BaseException) -> AsyncMock:
    """Runs a handler that raises the error, and returns the queue."""

    async def handle(_: ck.Job) -> None:
        worker.stop()
        raise error

    queue = mock_queue()
    worker = ck.AsyncWorker(queue, handle, 1, PATIENCE)
    await worker.run()
    return queue


class WorkerTest(unittest.IsolatedAsyncioTestCase):
    async def test_a_handler_chooses_the_delay_of_its_retry(self) -> None:
        queue = await fail_one_job(ck.RetryLater(7, "busy"))
        queue.nack.assert_awaited_once_with(ANY, "busy", delay=7)

    async def test_a_retry_is_not_delayed_for_longer_than_the_cluster_accepts(self) -> None:
        queue = await fail_one_job(ck.RetryLater(2**40, "busy"))
        queue.nack.assert_awaited_once_with(ANY, "busy", delay=366 * 24 * 3600)

    async def test_the_reason_of_a_retry_can_be_an_exception(self) -> None:
        queue = await fail_one_job(ck.RetryLater(7, ValueError("busy")))
        queue.nack.assert_awaited_once_with(ANY, "busy", delay=7)

    async def test_an_exception_without_a_usable_text_fails_the_job(self) -> None:
        class BrokenError(Exception):
            def __str__(self) -> str:
                raise AttributeError

        with self.assertLogs("clusterkit"):
            queue = await fail_one_job(BrokenError())
        queue.nack.assert_awaited_once_with(ANY, "BrokenError", delay=None)

    async def test_the_reason_of_an_exception_group_is_its_first_exception(self) -> None:
        inner = ExceptionGroup("inner", [ValueError("first"), ValueError("second")])
        with self.assertLogs("clusterkit"):
            queue = await fail_one_job(ExceptionGroup("outer", [inner]))
        queue.nack.assert_awaited_once_with(ANY, "first", delay=None)

    async def test_a_base_exception_fails_the_job(self) -> None:
        with self.assertLogs("clusterkit"):
            queue = await fail_one_job(BaseException("odd"))
        queue.nack.assert_awaited_once_with(ANY, "odd", delay=None)

    async def test_the_first_of_a_series_of_failed_extensions_is_logged(self) -> None:
        errors = [ck.DeniedError("first"), ck.DeniedError("second"), ck.LeaseLostError("lost")]
        worker = ck.AsyncWorker(Mock(extend=AsyncMock(side_effect=errors)), AsyncMock(), 1, 3 * PATIENCE)
        with self.assertLogs("clusterkit") as logs:
            await worker._hold(Mock(), monotonic() + PATIENCE)
        self.assertEqual([line.rsplit(": ", 1)[1] for line in logs.output], ["first"])
