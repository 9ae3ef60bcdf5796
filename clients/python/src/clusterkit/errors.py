"""Errors of calls, and whether a failed call may have changed something."""

from collections.abc import Sequence
from typing import Any, ClassVar


class ClusterKitError(Exception):
    """Base class of the errors of all calls.

    Attributes:
        kind: Name of this class in the client specification.
        code: Error code of the HTTP API.
        request_id: Id of the request in the logs of the nodes. None if the client refused the call by itself.
        retryable: True if the same call may succeed later.
        maybe_applied: True if a write may have taken effect, or may still do so.
    """

    kind: ClassVar[str] = "error"
    retryable: bool = False
    maybe_applied: bool = False

    def __init__(self, message: str, *, code: str | None = None, request_id: str | None = None) -> None:
        super().__init__(message)
        self.code = code or self.kind
        self.request_id = request_id


class OutcomeUnknownError(ClusterKitError):
    """The write may or may not have taken effect. Read the data before you write again."""

    kind = "outcome_unknown"
    retryable = True
    maybe_applied = True


class UnavailableError(ClusterKitError):
    """No node could execute the request before the deadline. Nothing changed; retry later."""

    kind = "unavailable"
    retryable = True


class OverloadedError(ClusterKitError):
    """There are too many requests. Nothing changed; retry later, after `retry_after` seconds if that is set."""

    kind = "overloaded"
    retryable = True
    retry_after: float | None = None


class ConflictError(ClusterKitError):
    """The condition of a write doesn't hold. `current` is the version of the key, or None if it doesn't exist."""

    current: int | None = None


class VersionMismatchError(ConflictError):
    """The key or graph element has another version than the write requires, or doesn't exist."""

    kind = "version_mismatch"


class AlreadyExistsError(ConflictError):
    """The write requires that the key or graph element doesn't exist, but it does."""

    kind = "already_exists"


class NotFoundError(ClusterKitError):
    """The queue, node or edge doesn't exist. Create it first."""

    kind = "not_found"


class LeaseLostError(ClusterKitError):
    """Another worker may have the job, or it no longer exists. Stop processing it."""

    kind = "lease_lost"


class NotANumberError(ClusterKitError):
    """The value isn't a 64-bit integer in decimal digits."""

    kind = "not_a_number"


class NumberOverflowError(ClusterKitError):
    """The result would be outside the range of 64-bit integers."""

    kind = "number_overflow"


class DeniedError(ClusterKitError):
    """The token is missing or invalid, its user lacks a permission, or the node requires TLS."""

    kind = "denied"


class InvalidArgumentError(ClusterKitError, ValueError):
    """An argument is invalid; the message says which one."""

    kind = "invalid_argument"

    def __init__(self, message: str, *, code: str | None = None, request_id: str | None = None) -> None:
        super().__init__(message, code=code or "invalid_value", request_id=request_id)


class ClosedError(InvalidArgumentError):
    """The client or the watch is closed. Nothing changed."""


class TooLargeError(ClusterKitError):
    """A key, value, job or request exceeds its limit."""

    kind = "too_large"


class NoSpaceError(ClusterKitError):
    """The disks are nearly full. Delete data or free space, then retry."""

    kind = "no_space"


class RefusedError(ClusterKitError):
    """The node refused the request for another reason; see `code`."""

    kind = "refused"


class ProtocolError(ClusterKitError):
    """The response isn't that of a compatible ClusterKit node."""

    kind = "protocol"
    maybe_applied = True


class BatchError(ClusterKitError):
    """A call for many keys failed for some of them. `results` has the result or the error of each key, in order."""

    kind = "batch"
    results: Sequence[Any] = ()
