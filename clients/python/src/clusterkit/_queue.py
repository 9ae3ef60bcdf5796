"""Work queues."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from . import _wire as wire
from . import limits
from ._call import Call, CallKind
from ._job import Job, NewJob, job_body, parse_jobs
from ._reply import Reply
from ._scope import JSON_BODY, Scope
from ._wire import Data, Duration, typed
from ._worker import AsyncWorker
from .errors import ClosedError, InvalidArgumentError

_NAME = re.compile(rf"[A-Za-z0-9._:-]{{1,{limits.QUEUE_BYTES_MAX}}}")


@dataclass(frozen=True, slots=True)
class QueueStats:
    """The number of jobs in each state. `blocked` jobs wait for a job of their group; `dlq` counts the dead jobs."""

    ready: int
    blocked: int
    inflight: int
    delayed: int
    dlq: int


class AsyncQueue:
    """A work queue. Delivery is at least once: a job comes back until it is acknowledged.

    The first job creates the queue. Until then, `lease`, `ready` and `stats` raise `NotFoundError`. `ack`, `nack` and
    `extend` raise `LeaseLostError` if another worker may have the job.
    """

    def __init__(self, scope: Scope, name: str) -> None:
        if not _NAME.fullmatch(name):
            raise InvalidArgumentError(
                f"invalid queue name; use 1 to {limits.QUEUE_BYTES_MAX} ASCII letters, digits, `.`, `_`, `-` and `:`"
            )
        self._scope, self._key, self._path = scope, name.encode(), f"/v1/queues/{name}"

    @property
    def name(self) -> str:
        """The name of the queue."""
        return self._key.decode()

    async def enqueue(
        self,
        payload: Data,
        *,
        headers: Mapping[str, str] | None = None,
        priority: int = 0,
        delay: Duration = 0,
        retries_max: int | None = None,
        idempotency_key: str | None = None,
        group: str | None = None,
    ) -> str:
        """Adds a job once, even if the request is retried, and returns its id. `NewJob` describes the arguments."""
        job = NewJob(
            payload,
            headers=headers,
            priority=priority,
            delay=delay,
            retries_max=retries_max,
            idempotency_key=idempotency_key,
            group=group,
        )
        return (await self._post(f"{self._path}/enqueue", job_body(job))).field("job_id", str)

    async def enqueue_many(self, jobs: Sequence[NewJob | Data]) -> list[str]:
        """Adds up to 1,024 jobs or payloads, and returns their ids. All or none are added; with lanes, of each lane."""
        jobs = wire.checked_list(jobs, "payloads or `NewJob` objects")
        bodies = [job_body(job if isinstance(job, NewJob) else NewJob(job)) for job in jobs]
        if not bodies:
            return []
        reply = await self._post(f"{self._path}/enqueue/batch", {"jobs": bodies})
        return reply.json(lambda body: [typed(job["job_id"], str) for job in body["jobs"]])

    async def lease(self, jobs_max: int = 1, *, visibility: Duration | None = None) -> list[Job]:
        """Leases ready jobs without waiting, for `visibility` or else the time that is set for the queue.

        After `OutcomeUnknownError`, jobs may have been leased. They become ready again when these leases expire.
        """
        body = {"max_jobs": jobs_max, "visibility_ms": None if visibility is None else wire.millis(visibility)}
        reply = await self._post(f"{self._path}/lease", body, CallKind.UNNUMBERED)
        return reply.read(lambda response: parse_jobs(response.body))

    async def ready(self, wait: Duration = limits.QUEUE_WAIT) -> bool:
        """Waits until a job is ready, at most for `wait` or 20 s, without leasing it. Returns False if none is."""
        wait = min(wire.seconds(wait), limits.QUEUE_WAIT)
        call = Call(CallKind.READ, "GET", f"{self._path}/ready", key=self._key, read="leader", wait=wait)
        return (await self._scope.run(call)).field("ready", bool)

    async def ack(self, job: Job) -> None:
        """Reports that a job is done, which removes it."""
        await self._settle("/v1/ack", job, {})

    async def nack(self, job: Job, reason: str = "", *, delay: Duration | None = None) -> None:
        """Reports that a job has failed, and stores the first 1,024 bytes of `reason` with it.

        The job is retried after `delay`, or else after a time that doubles with each failure. After too many
        failures it is dead.
        """
        reason = reason.encode(errors="replace")[: limits.REASON_BYTES_MAX].decode(errors="ignore")
        await self._settle(
            "/v1/nack", job, {"reason": reason, "delay_ms": None if delay is None else wire.millis(delay)}
        )

    async def extend(self, job: Job, visibility: Duration) -> None:
        """Makes the lease of a job last for `visibility` from now."""
        await self._settle("/v1/extend", job, {"visibility_ms": wire.millis(visibility)})

    async def stats(self) -> QueueStats:
        """Returns the number of jobs in each state."""
        reply = await self._scope.run(Call(CallKind.READ, "GET", f"{self._path}/stats", key=self._key))
        return reply.json(lambda body: QueueStats(*(typed(body[name], int) for name in QueueStats.__match_args__)))

    async def delete(self) -> int:
        """Deletes the queue with all its jobs, and returns their number; 0 if the queue doesn't exist.

        After `OutcomeUnknownError`, the deletion may still be under way, so use a new name for new jobs.
        """
        reply = await self._scope.run(Call(CallKind.SWEEP, "DELETE", self._path, key=self._key))
        return 0 if reply.is_missing else reply.field("removed", int)

    def worker(
        self,
        handler: Callable[[Job], Awaitable[object]],
        *,
        concurrency: int = 1,
        visibility: Duration = limits.VISIBILITY_DEFAULT,
    ) -> AsyncWorker:
        """Creates a worker that awaits `handler(job)` for up to `concurrency` jobs at a time. Start it with `run`.

        If the process fails, other workers get its jobs after `visibility`.
        """
        return AsyncWorker(self, handler, concurrency, wire.seconds(visibility))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    async def _wait_closed(self) -> None:
        """Returns when the client is closed."""
        with suppress(ClosedError):
            await (await self._scope.cluster()).closed.wait()

    async def _settle(self, path: str, job: Job, fields: Mapping[str, object]) -> None:
        # The session is with the partition of the queue's name, so requests for jobs in other lanes aren't numbered.
        home = (await self._scope.cluster()).router.topology.partition_of(self._key)
        kind = CallKind.WRITE if job.id.startswith(f"{home}-") else CallKind.UNNUMBERED
        await self._post(path, {"job_id": job.id, "lease_id": str(job.lease), **fields}, kind)

    async def _post(self, path: str, body: Mapping[str, object], kind: CallKind = CallKind.WRITE) -> Reply:
        call = Call(kind, "POST", path, headers=JSON_BODY, body=wire.to_json(body), key=self._key)
        return (await self._scope.run(call)).required()
