"""Sessions with a partition. A request number in a session makes a repeated write take effect once."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from .limits import SESSION_WINDOW, SESSIONS_PER_PARTITION_MAX


@dataclass(eq=False, slots=True)
class _Session:
    name: str
    next: int = 1
    in_use: deque[int] = field(default_factory=deque)  # oldest first

    def claim(self) -> RequestNumber:
        self.in_use.append(self.next)
        self.next += 1
        return RequestNumber(self, self.in_use[-1])


@dataclass(frozen=True, slots=True)
class RequestNumber:
    session: _Session
    number: int

    def __str__(self) -> str:
        return f"{self.session.name}.{self.number}"


class SessionPool:
    """The sessions with one partition.

    Each number is assigned once. The numbers in use in a session are less than `SESSION_WINDOW` apart. There are at
    most `SESSIONS_PER_PARTITION_MAX` sessions, and one is opened at a time.
    """

    def __init__(self) -> None:
        self._sessions: list[_Session] = []
        self._turn = asyncio.Lock()
        self._changed = asyncio.Event()
        self._is_opening = False

    async def claim(self, open_session: Callable[[], Awaitable[str]]) -> RequestNumber:
        """Returns a number. Opens a session if none has room, and waits if there are too many."""
        if not self._turn.locked() and (number := self._try_claim()):
            return number
        async with self._turn:
            while not (number := self._try_claim()) and not self._may_open():
                self._changed.clear()
                await self._changed.wait()
            if number:
                return number
            self._is_opening = True
        # Outside the lock, so that other writes get the numbers that are released meanwhile.
        try:
            self._sessions.append(_Session(await open_session()))
            return self._sessions[-1].claim()
        finally:
            self._is_opening = False
            self._changed.set()

    def _may_open(self) -> bool:
        return not self._is_opening and len(self._sessions) < SESSIONS_PER_PARTITION_MAX

    def _try_claim(self) -> RequestNumber | None:
        for session in self._sessions:
            if not session.in_use or session.next < session.in_use[0] + SESSION_WINDOW:
                return session.claim()
        return None

    def release(self, number: RequestNumber) -> None:
        """Releases the number of a write that is never sent again."""
        number.session.in_use.remove(number.number)
        self._changed.set()

    def expire(self, number: RequestNumber) -> None:
        """Removes the session of `number`. Its other writes get the same response from the partition."""
        if number.session in self._sessions:
            self._sessions.remove(number.session)
            self._changed.set()
