"""Entries of the key-value store."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from ._wire import parse_time, required_bytes, typed


@dataclass(frozen=True, slots=True)
class Entry:
    """A key with its value.

    Attributes:
        key: The key.
        value: The value.
        version: Grows with each change of the key. Versions of different keys can't be compared.
        expires_at: When the key expires, by the clocks of the nodes. None if it doesn't.
    """

    key: bytes
    value: bytes
    version: int
    expires_at: datetime | None


def parse_entry(key: bytes, body: Any) -> Entry:
    """Reads an entry of a scan or of a batch."""
    return Entry(key, required_bytes(body, "value"), typed(body["version"], int), parse_time(body.get("expires_at")))
