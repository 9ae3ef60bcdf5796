"""The retry budget, which limits the load from retries."""

import asyncio
from contextlib import suppress
from time import monotonic

from .limits import BUDGET_PER_CALL, BUDGET_PER_SECOND, BUDGET_RETRIES_MAX


class RetryBudget:
    """A token bucket of retries. Calls and time add to it, and calls with a final response return their retries."""

    def __init__(self, now: float) -> None:
        self._saved = float(BUDGET_RETRIES_MAX)
        self._filled_at = now
        self._turn = asyncio.Lock()
        self._given_back = asyncio.Event()

    def earn(self) -> None:
        self._save(BUDGET_PER_CALL)

    def give_back(self, retries: int) -> None:
        if retries:
            self._save(retries)
            self._given_back.set()

    def try_take(self, now: float) -> float:
        """Takes a retry and returns 0, or returns the time until one is available."""
        self._save((now - self._filled_at) * BUDGET_PER_SECOND)
        self._filled_at = now
        if self._saved < 1:
            return (1 - self._saved) / BUDGET_PER_SECOND
        self._saved -= 1
        return 0

    async def take(self) -> None:
        """Takes a retry. While there is none, calls wait in the order of their arrival."""
        async with self._turn:
            while missing := self.try_take(monotonic()):
                self._given_back.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(missing):
                        await self._given_back.wait()

    def _save(self, retries: float) -> None:
        self._saved = min(self._saved + retries, BUDGET_RETRIES_MAX)
