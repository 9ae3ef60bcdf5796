"""Interprets the responses of nodes."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Self

from . import errors
from ._http import Response
from ._retry import AttemptError, Failure
from ._wire import MALFORMED, typed

_NO_CODE = "unknown"

_BY_CODE: dict[str, type[errors.ClusterKitError]] = {
    "exists": errors.AlreadyExistsError,
    "invalid_value": errors.InvalidArgumentError,
    "no_space": errors.NoSpaceError,
    "not_a_number": errors.NotANumberError,
    "not_found_job": errors.LeaseLostError,
    "number_overflow": errors.NumberOverflowError,
    "permission_denied": errors.DeniedError,
    "stale_lease": errors.LeaseLostError,
    "tls_required": errors.DeniedError,
    "too_large": errors.TooLargeError,
    "unauthenticated": errors.DeniedError,
}
_BY_STATUS: dict[int, type[errors.ClusterKitError]] = {
    400: errors.InvalidArgumentError,
    404: errors.NotFoundError,
    412: errors.VersionMismatchError,
    413: errors.TooLargeError,
    414: errors.TooLargeError,
    431: errors.TooLargeError,
}


def protocol_error(fault: str, request_id: str | None = None) -> errors.ProtocolError:
    message = f"invalid response: {fault}; check that the address belongs to a compatible ClusterKit node"
    return errors.ProtocolError(message, request_id=request_id)


@dataclass(frozen=True, slots=True)
class Problem:
    """The description of a failed request (RFC 9457), or of a failed operation in a batch."""

    status: int
    code: str
    detail: str
    request_id: str
    retryable: bool
    partition: int | None
    leader: str | None
    epoch: int | None

    @classmethod
    def of(cls, status: int, body: object, request_id: str) -> Self:
        def optional[T](name: str, kind: type[T]) -> T | None:
            value = body.get(name) if isinstance(body, dict) else None
            return value if isinstance(value, kind) else None

        return cls(
            status=status,
            code=optional("code", str) or _NO_CODE,
            detail=optional("detail", str) or f"status {status}",
            request_id=optional("request_id", str) or request_id,
            retryable=bool(optional("retryable", bool)),
            partition=optional("partition", int),
            leader=optional("leader", str),
            epoch=optional("epoch", int),
        )

    @property
    def is_foreign(self) -> bool:
        """True if a proxy or another server refused the request, or a node because of the host name."""
        return self.status >= 400 and self.code in (_NO_CODE, "unknown_host")

    def failure(self) -> Failure | None:
        """Returns the result of the attempt. None if the response is final."""
        match self.status:
            case 410:
                return Failure.SESSION_OVER
            case 421 if self.code != "unknown_host":
                return Failure.MISDIRECTED
            case 429:
                return Failure.NOT_DONE
            # Only an error code proves that nothing was executed. A node that has stopped can't know.
            case 408 | 503 if self.code not in (_NO_CODE, "node_stopped", "outcome_unknown"):
                return Failure.NOT_DONE
            case 507 if self.code == "no_space":
                return None
        return Failure.UNKNOWN if self.status == 408 or self.status >= 500 else None

    def error(self, kind: type[errors.ClusterKitError] | None = None) -> errors.ClusterKitError:
        if self.code == _NO_CODE and self.status in (401, 403):  # the response to HEAD has no body
            kind = kind or errors.DeniedError
        kind = kind or _BY_CODE.get(self.code) or _BY_STATUS.get(self.status, errors.RefusedError)
        advice = "; if this repeats, check the address, the token and the node's log" if self.code == _NO_CODE else ""
        error = kind(self.detail + advice, code=self.code, request_id=self.request_id)
        if isinstance(error, errors.NoSpaceError | errors.RefusedError):
            error.retryable = self.retryable
        return error


def refuse_foreign_404(response: Response) -> Response:
    """Fails the attempt if a proxy or another server lacks the route. Only a node can know that a key doesn't exist."""
    if response.status == 404 and "ck-topology" not in response.headers:
        raise AttemptError(Failure.NOT_DONE, "the server isn't a ClusterKit node")
    return response


class Reply:
    """A response, with its problem unless it is a success."""

    def __init__(self, response: Response, request_id: str) -> None:
        self.response = response
        self.request_id = request_id
        self.problem: Problem | None = None
        if not 200 <= response.status < 300:
            try:
                body = json.loads(response.body)
            except MALFORMED:
                body = None
            self.problem = Problem.of(response.status, body, request_id)

    @property
    def is_missing(self) -> bool:
        """True if the key, queue, node or edge doesn't exist."""
        return self.response.status == 404

    def refusal(self, *, must_be_absent: bool = False) -> errors.ClusterKitError | None:
        """Returns the error of a final response. None for a success, and if something doesn't exist."""
        if (problem := self.problem) is None:
            return None
        if problem.status < 400:
            return protocol_error(f"unexpected status {problem.status}", self.request_id)
        if self.is_missing:
            lacks_route = problem.code == "not_found" and "ck-partition" not in self.response.headers
            fault = "the node doesn't know this request, so upgrade the node or use one that runs the service"
            return protocol_error(fault, self.request_id) if lacks_route else None
        error = problem.error(errors.AlreadyExistsError if must_be_absent and problem.status == 412 else None)
        if isinstance(error, errors.ConflictError):
            error.current = self.response.number("etag")
        return error

    def required(self, kind: type[errors.ClusterKitError] | None = None) -> Self:
        """Raises an error, of class `kind` if it is given, if something doesn't exist."""
        if self.problem:
            raise self.problem.error(kind)
        return self

    def read[T](self, convert: Callable[[Response], T]) -> T:
        response = self.required().response
        try:
            return convert(response)
        except MALFORMED as error:
            raise protocol_error("a header or the body has an unexpected format", self.request_id) from error

    def json[T](self, convert: Callable[[Any], T]) -> T:
        return self.read(lambda response: convert(json.loads(response.body)))

    def field[T](self, name: str, kind: type[T]) -> T:
        return self.json(lambda body: typed(body[name], kind))
