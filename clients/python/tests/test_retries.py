"""The retry budget, the circuit breaker and the numbers of sessions."""

import asyncio
import unittest
from itertools import count

from clusterkit._breaker import CircuitBreaker
from clusterkit._budget import RetryBudget
from clusterkit._retry import FailedAttempts
from clusterkit._sessions import RequestNumber, SessionPool
from clusterkit.limits import BUDGET_RETRIES_MAX, SESSION_WINDOW, SESSIONS_PER_PARTITION_MAX


def drain(budget: RetryBudget, now: float) -> int:
    return next(taken for taken in count() if budget.try_take(now))


class FailedAttemptsTest(unittest.TestCase):
    def test_an_unknown_outcome_does_not_advise_a_retry(self) -> None:
        attempts = FailedAttempts()
        attempts.add("a:1", "no leader; try again")
        self.assertIn("a:1: no leader; read the data", str(attempts.outcome_unknown(is_sweep=False)))
        self.assertIn("a:1: no leader; the deletion may be", str(attempts.outcome_unknown(is_sweep=True)))


class BudgetTest(unittest.TestCase):
    def test_time_fills_the_budget_up_to_its_limit(self) -> None:
        budget = RetryBudget(0)
        self.assertEqual([drain(budget, now) for now in (0, 1, 1000)], [BUDGET_RETRIES_MAX, 10, BUDGET_RETRIES_MAX])
        self.assertAlmostEqual(budget.try_take(1000), 0.1)

    def test_calls_earn_and_return_retries(self) -> None:
        budget = RetryBudget(0)
        drain(budget, 0)
        for _ in range(25):
            budget.earn()
        budget.give_back(3)
        self.assertEqual(drain(budget, 0), 5)


class BreakerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.breaker = CircuitBreaker()
        for _ in range(3):
            self.assertTrue(self.breaker.admits(0))
            self.breaker.failed(0)

    def assert_open_until(self, until: float) -> None:
        self.assertEqual([self.breaker.admits(until - 0.01), self.breaker.admits(until)], [False, True])

    def test_one_request_probes_the_node(self) -> None:
        self.assert_open_until(0.25)
        self.breaker.sent(0.25)
        self.assert_open_until(0.5)

    def test_failed_probes_double_the_time(self) -> None:
        for wait in (0.5, 1, 2, 4, 5, 5):
            self.breaker.sent(200)
            self.breaker.failed(100)
            self.assert_open_until(100 + wait)

    def test_a_response_closes_the_breaker(self) -> None:
        self.breaker.answered()
        self.breaker.failed(0)
        self.assertTrue(self.breaker.admits(0))


class SessionTest(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.pool, self.names = SessionPool(), count(1)

    async def claim(self) -> RequestNumber:
        async def open_session() -> str:
            return f"s{next(self.names)}"

        return await self.pool.claim(open_session)

    async def test_the_oldest_number_in_use_holds_the_window(self) -> None:
        oldest = await self.claim()
        for _ in range(SESSION_WINDOW - 1):
            self.pool.release(await self.claim())
        self.assertEqual(str(await self.claim()), "s2.1")
        self.pool.release(oldest)
        self.assertEqual(str(await self.claim()), f"s1.{SESSION_WINDOW + 1}")

    async def test_a_write_waits_while_all_sessions_are_full(self) -> None:
        numbers = [await self.claim() for _ in range(SESSION_WINDOW * SESSIONS_PER_PARTITION_MAX)]
        waiting = asyncio.create_task(self.claim())
        asyncio.get_running_loop().call_soon(self.pool.release, numbers[0])
        self.assertEqual(str(await waiting), f"s1.{SESSION_WINDOW + 1}")

    async def test_a_slow_opening_delays_no_write_that_has_room_and_can_be_taken_over(self) -> None:
        numbers = [await self.claim() for _ in range(SESSION_WINDOW)]
        is_opening = asyncio.Event()

        async def hang() -> str:
            is_opening.set()
            return await asyncio.Future[str]()

        opening = asyncio.create_task(self.pool.claim(hang))
        await is_opening.wait()
        first, second = asyncio.create_task(self.claim()), asyncio.create_task(self.claim())
        asyncio.get_running_loop().call_soon(self.pool.release, numbers[0])
        self.assertEqual(str(await asyncio.wait_for(first, 30)), f"s1.{SESSION_WINDOW + 1}")
        self.assertFalse(second.done(), "one session is opened at a time")
        opening.cancel()
        self.assertEqual(str(await asyncio.wait_for(second, 30)), "s2.1")

    async def test_an_expired_session_is_replaced(self) -> None:
        self.pool.expire(await self.claim())
        self.assertEqual(str(await self.claim()), "s2.1")
