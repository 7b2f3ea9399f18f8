"""Estimates what reading a key costs a server, and decides whether the server has room for a long reply."""

from __future__ import annotations

from typing import Any, Final

from respkv.client.connection import pairs_of
from respkv.client.redis_node import RedisNode, batched
from respkv.client.units import show_bytes

FEW_SAMPLES: Final = 128
EXACT_BYTES_MAX: Final = 2048
"""A key that seems to take no more than this has fewer elements than `FEW_SAMPLES`, so its size is exact."""
MANY_SAMPLES: Final = 16_384
"""Enough to measure any collection that fits into a batch exactly. That takes Redis about a millisecond."""
ASSUMED_ELEMENT_BYTES: Final = 1024
ASSUMED_BYTES: Final = 256 << 10
"""The sizes of an element and of a value of another type, if the server has no MEMORY USAGE."""
HARMLESS_BYTES_MAX: Final = 1 << 20
"""A reply up to this size is read even from a full server. A cache is always full, and serves such replies too."""
WHOLE_BYTES_MAX: Final = 64 << 20
"""A longer reply would block a server for a second or so."""
ROOM_FACTOR: Final = 3
"""Redis builds a payload and copies it into the reply, and its clients need some room too."""
_MEASURES: Final = {
    b"string": b"STRLEN",
    b"list": b"LLEN",
    b"hash": b"HLEN",
    b"set": b"SCARD",
    b"zset": b"ZCARD",
    b"stream": b"XLEN",
}


class Sizes:
    """The sizes of the keys of one server."""

    def __init__(self, node: RedisNode, *, is_respkv: bool, batch_bytes: int) -> None:
        self._node, self._is_respkv, self._batch_bytes = node, is_respkv, batch_bytes

    def of(self, keys: list[bytes]) -> list[int]:
        """Return about how many bytes each key takes, and 0 for a missing one.

        Redis extrapolates from the first few elements, so it overlooks large ones behind them. Asking for all elements
        would block it. So only the keys that need more samples get them, a few in each round trip.
        """
        usages = self._usages(keys, FEW_SAMPLES)
        sizes = {key: usage or 0 for key, usage in usages.items() if not isinstance(usage, Exception)}
        sampled = [] if self._is_respkv else [key for key, size in sizes.items() if size > EXACT_BYTES_MAX]
        for batch in batched(sampled, sizes.__getitem__, 4 * self._batch_bytes):
            sizes |= {key: usage for key, usage in self._usages(batch, MANY_SAMPLES).items() if isinstance(usage, int)}
        if unknown := [key for key in keys if key not in sizes]:
            sizes |= self._by_lengths(unknown)
        return [sizes.get(key, ASSUMED_BYTES) for key in keys]

    def _usages(self, keys: list[bytes], samples_count: int) -> dict[bytes, Any]:
        replies = self._node.ask(*[(b"MEMORY", b"USAGE", key, b"SAMPLES", samples_count) for key in keys])
        return dict(zip(keys, replies, strict=True))

    def _by_lengths(self, keys: list[bytes]) -> dict[bytes, int]:
        types = zip(keys, self._node.ask(*[[b"TYPE", key] for key in keys]), strict=True)
        questions = [[_MEASURES[name], key] for key, name in types if name in _MEASURES]
        return {
            key: length * (1 if verb == b"STRLEN" else ASSUMED_ELEMENT_BYTES)
            for (verb, key), length in zip(questions, self._node.ask(*questions), strict=True)
            if isinstance(length, int)
        }

    def why_too_large(self, reply_bytes: int) -> str:
        """Explain why a reply of this size would harm the server. Returns an empty string if it would not."""
        if self._is_respkv or reply_bytes <= HARMLESS_BYTES_MAX:
            return ""
        needs = f"it can only be read with a reply of about {show_bytes(reply_bytes)}"
        if reply_bytes > WHOLE_BYTES_MAX:
            return f"{needs}, which would block the source. Restore it from a dump.rdb"
        (reply,) = self._node.ask([b"INFO", b"memory"])
        if not isinstance(reply, bytes):
            return f"{needs}, and the user needs +info to see whether the source has room for that"
        info = pairs_of(reply)
        limit, used = int(info.get("maxmemory", 0)), int(info.get("used_memory", 0))
        if limit and used + ROOM_FACTOR * reply_bytes > limit:
            advice = f"Raise its maxmemory above {show_bytes(used + ROOM_FACTOR * reply_bytes)}"
            return f"{needs}, for which the source would evict keys or refuse writes. {advice}"
        return ""
