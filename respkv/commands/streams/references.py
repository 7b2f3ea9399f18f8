"""KEEPREF, DELREF and ACKED: what consumer groups mean for the removal of entries.

These options of the commands that delete or trim entries decide what happens to an entry that a consumer group still
refers to.

Rule: an entry that has arrived late, after a network partition, is not acknowledged although its ID is below the
position of the group. ACKED must keep it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Final

from respkv.datatypes.types.consumer_groups import groups_of
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID
from respkv.datatypes.types.streams import Stream

KEEPREF, DELREF, ACKED = b"KEEPREF", b"DELREF", b"ACKED"
MODES: Final = (KEEPREF, DELREF, ACKED)
MODE_SYNTAX: Final = "[KEEPREF | DELREF | ACKED]"
FIRST_RUN_LENGTH: Final = 16
"""After this many entries in a row that must stay, an inexact trim skips the pending ones that follow. The number
doubles each time, so that many short runs cause few searches."""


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

    def removable(self, *, below: bytes, seen_max: int, is_exact: bool) -> Iterator[bytes]:
        """Yield the IDs of the entries that need not stay, in ascending order. It looks at `seen_max` at most.

        An inexact trim of a large stream may miss some (see `Group.end_of_pending_run`).
        """
        end = max(min(below, self._delivered_id + b"\0"), FIRST_ID)
        may_skip = not is_exact and self._stream.cells.is_divided
        ids, run_length, run_length_max = self._ids(FIRST_ID, end), 0, FIRST_RUN_LENGTH
        for _ in range(seen_max):
            entry_id = next(ids, None)
            if entry_id is None:
                return
            run_length = run_length + 1 if self._guarding and self.must_stay(entry_id) else 0
            if not run_length:
                yield entry_id
            elif may_skip and run_length == run_length_max:
                start = max([group.end_of_pending_run(entry_id + b"\0", end) for group in self._guarding])
                ids, run_length, run_length_max = self._ids(start, end), 0, 2 * run_length_max

    def _ids(self, start: bytes, end: bytes) -> Iterator[bytes]:
        walk = self._stream.cells.walk(left=True, start=start, end=end) if start < end else ()
        return chain.from_iterable(names for names, _ in walk)

    def forget(self, ids: list[bytes]) -> None:
        """Remove entries from the pending ones of all groups, if the mode is DELREF. The IDs are in ascending order."""
        wanted = set(ids) if self._forgetting else set()
        for group in self._forgetting:
            for pending in list(group.pending(ids[0], ids[-1])):
                if pending.entry_id in wanted:
                    group.acknowledge(pending.entry_id)
