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
        self._released = asyncio.Event()

    async def claim(self, open_session: Callable[[], Awaitable[str]]) -> RequestNumber:
        """Returns a number. Opens a session if none has room, and waits if there are too many."""
        if not self._turn.locked() and (number := self.try_claim()):
            return number
        async with self._turn:
            while not (number := self.try_claim()):
                if len(self._sessions) < SESSIONS_PER_PARTITION_MAX:
                    self._sessions.append(_Session(await open_session()))
                else:
                    self._released.clear()
                    await self._released.wait()
            return number

    def try_claim(self) -> RequestNumber | None:
        for session in self._sessions:
            if not session.in_use or session.next < session.in_use[0] + SESSION_WINDOW:
                session.in_use.append(session.next)
                session.next += 1
                return RequestNumber(session, session.in_use[-1])
        return None

    def release(self, number: RequestNumber) -> None:
        """Releases the number of a write that is never sent again."""
        number.session.in_use.remove(number.number)
        self._released.set()

    def expire(self, number: RequestNumber) -> None:
        """Removes the session of `number`. Its other writes get the same response from the partition."""
        if number.session in self._sessions:
            self._sessions.remove(number.session)
            self._released.set()
