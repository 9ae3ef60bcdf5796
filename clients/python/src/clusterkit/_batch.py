"""Splits calls for many keys into requests, and collects the result of each key."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from ._call import Call
from ._reply import Problem
from ._scope import Scope
from ._wire import Data, checked_key, checked_value
from .errors import BatchError, ClusterKitError, UnavailableError
from .limits import BATCH_BYTES_MAX, BATCH_KEYS_MAX, BATCH_REQUESTS_MAX

_TEMPORARY = {
    "internal",
    "node_starting",
    "node_stopped",
    "not_enough_replicas",
    "not_formed",
    "not_leader",
    "overloaded",
    "unavailable",
}


@dataclass(frozen=True, slots=True)
class Part:
    """A key, its position among the arguments and, for a write, its value."""

    at: int
    key: bytes
    value: bytes


async def run_batch[T](
    pairs: Iterable[tuple[Data, Data]],
    destination: Callable[[bytes], Hashable],
    execute: Callable[[list[Part]], Awaitable[Sequence[T | ClusterKitError]]],
) -> list[T | ClusterKitError]:
    """Executes the keys with the same destination together, and returns the results in the order of `pairs`."""
    results: dict[int, T | ClusterKitError] = {}
    grouped: defaultdict[Hashable, list[Part]] = defaultdict(list)
    for at, (key, value) in enumerate(pairs):
        try:
            part = Part(at, checked_key(key), checked_value(value))
        except ClusterKitError as error:
            results[at] = error
        else:
            grouped[destination(part.key)].append(part)
    requests = [request for parts in grouped.values() for request in split(parts)]
    remaining = iter(requests)

    async def work() -> None:
        for parts in remaining:
            try:
                outcomes = await execute(parts)
            except ClusterKitError as error:
                outcomes = [error] * len(parts)
            results.update(zip((part.at for part in parts), outcomes, strict=True))

    async with asyncio.TaskGroup() as group:
        for _ in range(min(len(requests), BATCH_REQUESTS_MAX)):
            group.create_task(work())
    return [results[at] for at in range(len(results))]


def split(parts: list[Part]) -> Iterator[list[Part]]:
    """Splits the parts of one destination into lists that fit into a request."""
    request: list[Part] = []
    size = 0
    for part in parts:
        part_size = len(part.key) + len(part.value)
        if request and (len(request) == BATCH_KEYS_MAX or size + part_size > BATCH_BYTES_MAX):
            yield request
            request, size = [], 0
        request.append(part)
        size += part_size
    yield request


async def send_batch[T](
    scope: Scope, call: Call, parts: list[Part], parse: Callable[[Part, Any], T]
) -> list[T | ClusterKitError]:
    """Executes the call of a batch, and returns the result of each part."""

    def result(part: Part, body: Any, request_id: str) -> T | ClusterKitError:
        if body.get("error") is None:
            return parse(part, body)
        problem = Problem.of(409, body["error"], request_id)
        return problem.error(UnavailableError if problem.code in _TEMPORARY else None)

    def results(body: Any, request_id: str) -> list[T | ClusterKitError]:
        return [result(part, item, request_id) for part, item in zip(parts, body["results"], strict=True)]

    return await scope.run_with_places(call, results)


def all_succeeded[T](results: list[T | ClusterKitError], *, is_write: bool) -> list[T]:
    """Returns the results, or raises `BatchError` if any is an error."""
    failures = [result for result in results if isinstance(result, ClusterKitError)]
    if not failures:
        return [result for result in results if not isinstance(result, ClusterKitError)]
    first = failures[0]
    message = f"{len(failures)} of {len(results)} keys failed, see `results`; the first error: {first}"
    error = BatchError(message, code=first.code, request_id=first.request_id)
    error.results = results
    error.retryable = all(failure.retryable for failure in failures)
    error.maybe_applied = is_write and (len(failures) < len(results) or any(each.maybe_applied for each in failures))
    raise error from first
