"""The roots and leaves of hash trees as they travel between nodes: eight bytes each, little-endian. Pure."""

from __future__ import annotations

import struct
from collections.abc import Iterable

from respkv.errors import PeerProtocolError


def pack_hashes(hashes: Iterable[int]) -> bytes:
    found = list(hashes)
    return struct.pack(f"<{len(found)}Q", *found)


def unpack_hashes(data: bytes) -> tuple[int, ...]:
    """Decode hashes. Raises PeerProtocolError."""
    if len(data) % 8:
        raise PeerProtocolError("a list of hashes has a wrong length")
    return struct.unpack(f"<{len(data) // 8}Q", data)
