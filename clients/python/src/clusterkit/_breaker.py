"""The circuit breaker of a node."""

from .limits import BREAKER_FAILURES_MAX, BREAKER_OPEN_FIRST, BREAKER_OPEN_MAX


class CircuitBreaker:
    """Blocks requests after repeated failures. After a while, single requests probe the node."""

    def __init__(self) -> None:
        self._failures = 0
        self._open_for = 0.0  # zero while the breaker is closed
        self._until = 0.0
        self._is_probing = False

    def admits(self, now: float) -> bool:
        return not self._open_for or now >= self._until

    def sent(self, now: float) -> None:
        """If the breaker is open, this request is the probe, and blocks others. If it never ends, another follows."""
        if self._open_for and now >= self._until:
            self._until, self._is_probing = now + self._open_for, True

    def answered(self) -> None:
        self._failures, self._open_for = 0, 0.0

    def failed(self, now: float) -> None:
        self._failures += 1
        if self._failures >= BREAKER_FAILURES_MAX:
            factor = 2 if self._is_probing else 1  # requests that fail together count once
            self._open_for = min(self._open_for * factor or BREAKER_OPEN_FIRST, BREAKER_OPEN_MAX)
            self._until, self._is_probing = now + self._open_for, False
