"""Jobs of work queues."""

import json
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime

from . import _wire as wire
from ._wire import Data, Duration, typed


@dataclass(frozen=True, slots=True)
class NewJob:
    """A job to add to a queue.

    Attributes:
        payload: At most 1 MiB, together with the headers.
        headers: Up to 64 names and values for the worker.
        priority: 0 to 9; higher priorities are leased first.
        delay: Time until the job becomes ready.
        retries_max: Retries after failures. None for the setting of the queue, which is 3 by default.
        idempotency_key: For 24 hours, a further job with this key isn't added, and gets the id of the first one.
        group: Jobs of a group are leased one at a time, in the order in which they were added.
    """

    payload: Data
    _: KW_ONLY
    headers: Mapping[str, str] | None = None
    priority: int = 0
    delay: Duration = 0
    retries_max: int | None = None
    idempotency_key: str | None = None
    group: str | None = None


@dataclass(frozen=True, slots=True)
class Job:
    """A leased job.

    Attributes:
        id: Id of the job.
        payload: The payload, byte for byte.
        headers: The headers that were set when the job was added.
        priority: 0 to 9.
        tries: Number of times that the job was leased, including this time.
        lease: Fencing token. Each further lease of the job has a higher one.
        leased_until: When the lease expires unless it is extended, by the clocks of the nodes.
        enqueued_at: When the job was added, by the clocks of the nodes.
    """

    id: str
    payload: bytes
    headers: Mapping[str, str]
    priority: int
    tries: int
    lease: int
    leased_until: datetime
    enqueued_at: datetime


def job_body(job: NewJob) -> dict[str, object]:
    # The queue stores bytes, so JSON that is sent in base64 still reaches other clients as JSON.
    fields = {
        "payload_base64": wire.to_base64(wire.to_bytes(job.payload)),
        "headers": job.headers or None,
        "priority": job.priority,
        "delay_ms": wire.millis(job.delay),
        "max_retries": job.retries_max,
        "idempotency_key": job.idempotency_key,
        "group": job.group,
    }
    return {name: value for name, value in fields.items() if value is not None}


def parse_jobs(response: bytes) -> list[Job]:
    return [_parse_job(text) for text in wire.raw_items(wire.raw_fields(response.decode())["jobs"])]


def _parse_job(text: str) -> Job:
    fields = wire.raw_fields(text)
    # Parsing a JSON payload and writing it again would change its white space and its numbers.
    json_payload = fields.pop("payload", "null").encode()
    body = {name: json.loads(value) for name, value in fields.items()}
    payload = wire.optional_bytes(body, "payload")
    return Job(
        id=typed(body["id"], str),
        payload=json_payload if payload is None else payload,
        headers=body["headers"],
        priority=body["priority"],
        tries=body["tries"],
        lease=int(body["lease_id"]),
        leased_until=datetime.fromtimestamp(body["leased_until_ms"] / 1000, UTC),
        enqueued_at=datetime.fromtimestamp(body["enqueued_at_ms"] / 1000, UTC),
    )
