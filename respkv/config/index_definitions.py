"""The definitions of search indexes, as a part of the shared config. Pure.

Rule 1: Each index is merged separately, and the later change wins. A dropped index leaves a tombstone: an entry without
words.
Rule 2: A flush of a database removes the entries that are older than its stamp, as it removes keys.
Rule 3: The *floor* is a stamp below which all members have seen every change. It rises only while all members have the
same config. So if a config lacks an entry below its floor, that index was dropped, and no tombstone is needed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Final, NamedTuple

import msgspec

from respkv.databases import DATABASES

INDEXES_MAX: Final = 200
"""The limit for all databases together."""
_STAMP_MAX: Final = 2**64 - 1
Words = tuple[bytes, ...]
"""The arguments of FT.CREATE after the name of the index."""


class Entry(NamedTuple):
    """The last change of an index."""

    database: Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]
    name: bytes
    stamp: int
    words: Words
    """Empty if the index was dropped."""


class IndexDefinitions(msgspec.Struct, frozen=True, array_like=True):
    """The indexes of all databases."""

    floor: int
    entries: tuple[Entry, ...]
    """Sorted, with one for each database and name."""

    def defined(self) -> list[Entry]:
        """Return the indexes that exist."""
        return [entry for entry in self.entries if entry.words]


NO_INDEXES: Final = IndexDefinitions(0, ())


def merge(left: IndexDefinitions, right: IndexDefinitions, *, flush_stamps: Mapping[int, int]) -> IndexDefinitions:
    """Return the later change of each index, without the entries that a flush of their database has removed."""
    floor = max(left.floor, right.floor)
    kept = [*_not_dropped_by(left, other=right), *_not_dropped_by(right, other=left)]
    latest = {(entry.database, entry.name): entry for entry in sorted(kept)}
    entries = [
        entry
        for entry in latest.values()
        if entry.stamp >= flush_stamps.get(entry.database, 0) and (entry.words or entry.stamp >= floor)
    ]
    return IndexDefinitions(floor, tuple(entries))


def _not_dropped_by(definitions: IndexDefinitions, *, other: IndexDefinitions) -> list[Entry]:
    known = set(other.entries)
    return [entry for entry in definitions.entries if entry.stamp >= other.floor or entry in known]


def changed(definitions: IndexDefinitions, changes: list[Entry], *, is_known_to_all: bool) -> IndexDefinitions:
    """Return the definitions after some changes. `is_known_to_all` tells that all members have `definitions`."""
    floor = newest_stamp(definitions) + 1 if is_known_to_all and definitions.entries else definitions.floor
    assert all(change.stamp >= floor for change in changes)
    return merge(IndexDefinitions(floor, definitions.entries), IndexDefinitions(0, tuple(changes)), flush_stamps={})


def newest_stamp(definitions: IndexDefinitions) -> int:
    """Return the stamp that the next change has to exceed."""
    return max([definitions.floor - 1, 0, *[entry.stamp for entry in definitions.entries]])


def are_valid(definitions: IndexDefinitions) -> bool:
    """Return whether definitions are well-formed. Their words are not checked: only `search` understands those."""
    names = [entry[:2] for entry in definitions.entries]
    stamps = [definitions.floor, *[entry.stamp for entry in definitions.entries]]
    return names == sorted(set(names)) and all(0 <= stamp <= _STAMP_MAX for stamp in stamps)
