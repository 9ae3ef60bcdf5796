"""The retry policy of a call, as in the section "Retries" of docs/sdk.md."""

import random
from collections import Counter, deque
from collections.abc import Iterable
from enum import Enum, auto

from . import limits
from .errors import OutcomeUnknownError, UnavailableError

RANDOM = random.SystemRandom()
"""Independent of `random.seed` and of forks, so that clients don't retry in lockstep."""


def backoff(earlier: int, share: float) -> float:
    """Returns the delay after `earlier` backoffs. `share` is a random number from 0 to 1."""
    return share * min(limits.BACKOFF_FIRST * (1 << min(earlier, limits.DOUBLINGS_MAX)), limits.BACKOFF_MAX)


class Failure(Enum):
    """The result of an attempt without a final response."""

    NOT_DONE = auto()
    MISDIRECTED = auto()  # not executed; the node isn't the leader
    REDIRECTED = auto()  # the same, and the leader is known
    SESSION_OVER = auto()  # not executed, but earlier attempts may have been
    REPLACED = auto()  # perhaps executed; the leader changed during the attempt
    UNKNOWN = auto()  # perhaps executed


class AttemptError(Exception):
    """An attempt ended without a response. Never reaches the caller."""

    def __init__(self, failure: Failure, reason: str) -> None:
        super().__init__(reason)
        self.failure = failure


class RetryPolicy:
    """The retry state of one call.

    Once an attempt was perhaps executed, only a final response makes the outcome known, and a request that isn't
    repeatable is never sent again.
    """

    def __init__(self, *, is_repeatable: bool) -> None:
        self.is_repeatable = is_repeatable
        self.is_unknown = False
        self._redirects = self._renewals = self._backoffs = 0

    @property
    def wants_redirects(self) -> bool:
        """False after too many redirects: nodes should then forward the request, or hold it until there's a leader."""
        return self._redirects <= limits.REDIRECTS_MAX

    def next_delay(self, failure: Failure, retry_after: float | None, share: float) -> float | None:
        """Returns the time until the next attempt. 0 is a retry at once, outside the budget; None ends the call."""
        is_immediate = False
        match failure:
            case Failure.MISDIRECTED | Failure.REDIRECTED:
                self._redirects += 1
                is_immediate = failure is Failure.REDIRECTED and self.wants_redirects
            case Failure.SESSION_OVER:
                if self.is_unknown:
                    return None
                self._renewals += 1
                is_immediate = self._renewals <= limits.RENEWALS_MAX
            case Failure.REPLACED:
                self.is_unknown = True
                self._redirects += 1
                is_immediate = self._redirects <= limits.REPLACED_MAX
            case Failure.UNKNOWN:
                self.is_unknown = True
        if self.is_unknown and not self.is_repeatable:
            return None
        if is_immediate:
            return 0
        self._backoffs += 1
        return min(retry_after or 0, limits.RETRY_AFTER_MAX) + backoff(self._backoffs - 1, share)


class FailedAttempts:
    """The request id of a call, and why its latest attempts failed."""

    def __init__(self) -> None:
        self.request_id = RANDOM.randbytes(8).hex()
        self._reasons: deque[str] = deque(maxlen=limits.REASONS_MAX)

    def add(self, address: str, reason: object) -> None:
        self._reasons.append(f"{address}: {reason}")

    def unavailable(self) -> UnavailableError:
        remedy = "if the cause is temporary, retry later; if no node responds, check the addresses and the CA"
        message = f"no node could execute the request before the deadline: {self}; {remedy}"
        return UnavailableError(message, request_id=self.request_id)

    def outcome_unknown(self, *, is_sweep: bool) -> OutcomeUnknownError:
        # The advice of the nodes is to retry, which could apply the write twice.
        reasons = _listed(reason.partition("; ")[0] for reason in self._reasons)
        remedy = "read the data before you write again"
        if is_sweep:
            remedy = (
                "the deletion may be incomplete or still under way, so repeat it "
                "(if a disk is full, free space first), and use a new prefix or name for new data"
            )
        message = f"the write may or may not have taken effect: {reasons}; {remedy}"
        return OutcomeUnknownError(message, request_id=self.request_id)

    def __str__(self) -> str:
        return _listed(self._reasons)


def _listed(reasons: Iterable[str]) -> str:
    counted = (reason if count == 1 else f"{reason} ({count} times)" for reason, count in Counter(reasons).items())
    return "; ".join(counted) or "the deadline has passed"
