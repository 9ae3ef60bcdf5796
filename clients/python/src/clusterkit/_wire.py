"""Conversions between Python values and the text of URLs and JSON bodies."""

import base64
import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import quote_from_bytes

from .errors import InvalidArgumentError, TooLargeError
from .limits import KEY_BYTES_MAX, VALUE_BYTES_MAX

# Public aliases don't use `type`, which would hide their members from `isinstance` and `typing.get_args`.
Data = bytes | bytearray | memoryview | str
"""A key, value or payload. Text is encoded as UTF-8."""

Duration = float | timedelta
"""A number of seconds, or a `timedelta`."""

type Query = Mapping[str, str | bytes | int | None]


MALFORMED = (AttributeError, LookupError, OverflowError, RecursionError, TypeError, ValueError)
"""The exceptions of code that reads JSON of an unexpected shape."""

_UNIT_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
_SEPARATORS = re.compile(r"[\s,:]*")
_DECODER = json.JSONDecoder()


def to_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"expected bytes or str, not {type(data).__name__}; serialize the value first")


def checked_prefix(prefix: Data) -> bytes:
    if len(encoded := to_bytes(prefix)) > KEY_BYTES_MAX:
        raise TooLargeError(f"the key or prefix has {len(encoded)} bytes; use at most {KEY_BYTES_MAX}")
    return encoded


def checked_key(key: Data) -> bytes:
    if not (encoded := checked_prefix(key)):
        raise InvalidArgumentError("the key is empty; use at least one byte")
    return encoded


def checked_value(value: Data) -> bytes:
    if len(encoded := to_bytes(value)) > VALUE_BYTES_MAX:
        raise TooLargeError(f"the value has {len(encoded)} bytes; use at most {VALUE_BYTES_MAX}")
    return encoded


def checked_list[T](items: Iterable[T], expected: str) -> list[T]:
    """Returns the items of a batch. Text, bytes and mappings are iterable too, but yield characters or only keys."""
    if isinstance(items, Data | Mapping) or not isinstance(items, Iterable):
        raise InvalidArgumentError(f"the batch has the type {type(items).__name__}; pass a list of {expected}")
    return list(items)


def checked_pairs(pairs: Mapping[Any, Data] | Iterable[tuple[Data, Data]]) -> list[tuple[Data, Data]]:
    items = checked_list(pairs.items() if isinstance(pairs, Mapping) else pairs, "(key, value) pairs, or a dict")
    if any(isinstance(item, Data) or not isinstance(item, Sequence) or len(item) != 2 for item in items):
        raise InvalidArgumentError("an item of the batch isn't a pair; pass a list of (key, value) pairs, or a dict")
    return items


def escaped(data: Data) -> str:
    """Escapes a path segment or a parameter. Dots are escaped, too: the key `..` is no step in a path."""
    return quote_from_bytes(to_bytes(data), safe="").replace(".", "%2E")


def key_path(key: bytes) -> str:
    """Returns the path of a key. The first byte is always escaped, so that no key is taken for a route."""
    return f"/v1/kv/%{key[0]:02X}{escaped(key[1:])}"


def with_query(path: str, query: Query) -> str:
    """Appends the parameters that aren't None."""
    given = ((name, value) for name, value in query.items() if value is not None)
    text = "&".join(f"{name}={escaped(value if isinstance(value, bytes) else str(value))}" for name, value in given)
    return f"{path}?{text}" if text else path


def seconds(duration: Duration) -> float:
    value = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not 0 <= value < math.inf:
        raise InvalidArgumentError(f"invalid duration {duration!r}; use a finite time that isn't negative")
    return value


def millis(duration: Duration) -> int:
    """Rounds up, so that nothing expires early. The inner rounding removes the error of binary fractions."""
    return math.ceil(round(seconds(duration) * 1000, 4))


def format_duration(duration: Duration | None) -> str | None:
    if duration is None:
        return None
    count = millis(duration)
    return f"{count}ms" if count % 1000 else f"{count // 1000}s"


def parse_duration(text: str) -> float:
    number = text.rstrip("msh")
    return int(number) * _UNIT_SECONDS[text[len(number) :]]


def parse_time(text: str | None) -> datetime | None:
    return None if text is None else datetime.fromisoformat(text)


def typed[T](value: object, kind: type[T]) -> T:
    if not isinstance(value, kind):
        raise TypeError(f"expected {kind.__name__}, not {type(value).__name__}")
    return value


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def bytes_field(name: str, data: bytes) -> dict[str, str]:
    """Returns the JSON field for bytes. Control characters go into base64, because their escapes take six bytes."""
    if data.isascii() and (text := data.decode()).isprintable():
        return {name: text}
    return {f"{name}_base64": to_base64(data)}


def optional_bytes(body: Mapping[str, Any], name: str) -> bytes | None:
    """Reads bytes from the field `name` or `name_base64`."""
    if (encoded := body.get(f"{name}_base64")) is not None:
        return base64.b64decode(encoded, validate=True)
    return None if body.get(name) is None else typed(body[name], str).encode()


def required_bytes(body: Mapping[str, Any], name: str) -> bytes:
    return typed(optional_bytes(body, name), bytes)


def to_json(body: Mapping[str, object]) -> bytes:
    """Encodes a request body, without the fields that are None."""
    given = {name: value for name, value in body.items() if value is not None}
    try:
        text = json.dumps(given, separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=_tagged)
        _check_exact(given)
        return text.encode()
    except ValueError as error:
        message = f"an argument can't be written as JSON ({error}); convert or remove that value"
        raise InvalidArgumentError(message) from error


def _check_exact(value: object) -> None:
    """Raises `ValueError` for parts that would change on their way to the node, so that different ones become equal."""
    if isinstance(value, str):
        return
    if isinstance(value, int) and not -(2**63) <= value < 2**64:
        raise ValueError(f"the integer {value} has more than 64 bits")
    if isinstance(value, Mapping):
        for name, item in value.items():
            if not isinstance(name, str):
                raise ValueError(f"the key {name!r} isn't a string")
            _check_exact(item)
    elif isinstance(value, list | tuple):
        for item in value:
            _check_exact(item)


def _tagged(value: object) -> object:
    """Writes bytes as the graph store does."""
    if isinstance(value, bytes):
        return {"/": {"bytes": base64.b64encode(value, padded=False).decode()}}
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"an argument can't be written as JSON (type {type(value).__name__}); convert or remove that value")


def raw_items(text: str) -> Iterator[str]:
    """Yields the unchanged text of each item of a JSON array, or of each name and value of an object."""
    at = len(text) - len(text.lstrip()) + 1
    while (gap := _SEPARATORS.match(text, at)) and text[gap.end()] not in "]}":
        at = _DECODER.raw_decode(text, gap.end())[1]
        yield text[gap.end() : at]


def raw_fields(text: str) -> dict[str, str]:
    """Returns the unchanged text of each field of a JSON object."""
    items = raw_items(text)
    return {json.loads(name): next(items, "") for name in items}
