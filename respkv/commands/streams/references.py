"""KEEPREF, DELREF and ACKED: what consumer groups mean for the removal of entries.

Rule: an entry that has arrived late, after a network cut, is not acknowledged although its ID is below the position of
the group. ACKED must keep it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from respkv.datatypes.types.consumer_groups import groups_of
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID
from respkv.datatypes.types.streams import Stream

KEEPREF, DELREF, ACKED = b"KEEPREF", b"DELREF", b"ACKED"
MODES: Final = (KEEPREF, DELREF, ACKED)
MODE_SYNTAX: Final = "[KEEPREF | DELREF | ACKED]"


class References:
    """Applies one of `MODES` to a stream that is open for writing."""

    def __init__(self, stream: Stream, mode: bytes) -> None:
        self._stream = stream
        self._guarding = groups_of(stream) if mode == ACKED else []
        self._forgetting = groups_of(stream) if mode == DELREF else []
        for group in self._guarding:
            group.note_late()
        self._delivered_id = min([group.position().last_id for group in self._guarding], default=LAST_ID)

    def must_stay(self, entry_id: bytes) -> bool:
        """Return whether ACKED protects an entry, because a group has not got it or has not acknowledged it."""
        return entry_id > self._delivered_id or any(group.is_outstanding(entry_id) for group in self._guarding)

    def removable(self, *, below: bytes, seen_max: int) -> Iterator[bytes]:
        """Return the IDs of the entries that need not stay, in ascending order, among the first `seen_max`."""
        end = min(below, self._delivered_id + b"\0")
        walk = self._stream.cells.walk(left=True, start=FIRST_ID, end=max(end, FIRST_ID))
        ids = islice(chain.from_iterable(names for names, _ in walk), seen_max)
        return (entry_id for entry_id in ids if not self.must_stay(entry_id)) if self._guarding else ids

    def forget(self, ids: list[bytes]) -> None:
        """Remove entries from the pending ones of all groups, if the mode is DELREF. The IDs are in ascending order."""
        wanted = set(ids) if self._forgetting else set()
        for group in self._forgetting:
            for pending in list(group.pending(ids[0], ids[-1])):
                if pending.entry_id in wanted:
                    group.acknowledge(pending.entry_id)
