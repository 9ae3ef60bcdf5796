"""Server-sent events (WHATWG HTML Living Standard, section 9.2)."""

from dataclasses import dataclass

from ._retry import AttemptError, Failure
from .limits import EVENT_BYTES_MAX


@dataclass(frozen=True, slots=True)
class StreamEvent:
    id: str | None
    data: str | None


class EventParser:
    """Splits the bytes of a stream into events."""

    def __init__(self) -> None:
        self._rest = b""
        self._id: str | None = None
        self._data = bytearray()  # each line ends with a line feed

    def feed(self, chunk: bytes) -> list[StreamEvent]:
        """Returns the events that `chunk` completes."""
        *lines, self._rest = (self._rest + chunk).split(b"\n")
        events = []
        for line in (line.removesuffix(b"\r") for line in lines):
            name, _, value = line.partition(b":")
            if name == b"id":
                self._id = value.removeprefix(b" ").decode(errors="replace")
            elif name == b"data":
                self._data += value.removeprefix(b" ") + b"\n"
            elif not line and (self._id is not None or self._data):
                events.append(StreamEvent(self._id, self._data[:-1].decode(errors="replace") if self._data else None))
                self._id, self._data = None, bytearray()
        if len(self._rest) + len(self._data) > EVENT_BYTES_MAX:
            raise AttemptError(Failure.UNKNOWN, f"an event exceeds {EVENT_BYTES_MAX} bytes")
        return events
