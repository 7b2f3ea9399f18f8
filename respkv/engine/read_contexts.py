"""What a connection has read of keys that keep siblings. Its next SET of such a key replaces exactly that.

*Siblings* are concurrent versions of a key. A client of Dynamo passes the causal context of its read to its next write.
Redis commands have no place for that, so the node remembers the contexts for each connection.

Rule 1: only a successful write forgets what was read. A SET that was refused or timed out can be repeated and replaces
the same.
Rule 2: reads are forgotten after some time, and the oldest first when there are too many.
"""

from __future__ import annotations

from respkv.versions.vectors import without_values

CONTEXT_BYTES_MAX = 4 << 20
"""The most that a connection may keep, counting keys and contexts."""
KEYS_MAX = 1000
AGE_MAX_S = 60.0


class CausalContexts:
    """The contexts of one connection, the oldest first."""

    __slots__ = ("_bytes", "_seen")

    def __init__(self) -> None:
        self._seen: dict[bytes, tuple[float, bytes]] = {}
        self._bytes = 0

    def add(self, key: bytes, record: bytes, *, now: float) -> None:
        if key in self._seen:
            self._remove(key)
        context = without_values(record)
        self._seen[key] = (now, context)
        self._bytes += len(key) + len(context)
        while len(self._seen) > KEYS_MAX or self._bytes > CONTEXT_BYTES_MAX:
            self._remove(next(iter(self._seen)))

    def _remove(self, key: bytes) -> None:
        _, context = self._seen.pop(key)
        self._bytes -= len(key) + len(context)

    def __contains__(self, key: bytes) -> bool:
        return key in self._seen

    def get(self, key: bytes, *, now: float) -> bytes | None:
        """Return what the client has read of a key, or None if it has not read it or too long ago."""
        found = self._seen.get(key)
        if found is None:
            return None
        read_at, context = found
        if now - read_at > AGE_MAX_S:
            self._remove(key)
            return None
        return context

    def forget(self, key: bytes, context: bytes | None) -> None:
        """Forget a context that a write has replaced.

        If the client has read the key again since, that newer context stays. Without a context, forget whatever the
        client has read.
        """
        found = self._seen.get(key)
        if found is not None and (not context or found[1] == context):
            self._remove(key)

    def __len__(self) -> int:
        return len(self._seen)
