"""The functions that map keys to partitions; proto/vectors/key_hash.json defines them."""

import binascii
import hashlib
from collections.abc import Callable

_SLOTS = 16384


def hash_tag(key: bytes) -> bytes:
    """Returns the part of a key that is hashed: the text in its first braces, or else the whole key."""
    inside, closing, _ = key.partition(b"{")[2].partition(b"}")
    return inside if inside and closing else key


def _fnv1a32(data: bytes) -> int:
    state = 0x811C9DC5
    for byte in data:
        state = (state ^ byte) * 0x01000193 & 0xFFFFFFFF
    return state


HASHES: dict[str, Callable[[bytes, int], int]] = {
    "crc16-slots": lambda tag, count: binascii.crc_hqx(tag, 0) % _SLOTS * count // _SLOTS,
    "fnv1a32": lambda tag, count: _fnv1a32(tag) % count,
    "md5-be32": lambda tag, count: int.from_bytes(hashlib.md5(tag, usedforsecurity=False).digest()[:4]) % count,
    "sha256-be32": lambda tag, count: int.from_bytes(hashlib.sha256(tag).digest()[:4]) % count,
}
"""Functions from a hash tag and the number of partitions to a partition, by name."""
