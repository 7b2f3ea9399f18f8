"""The definitions of search indexes, as a part of the shared config. Pure.

Any node can create, alter or drop an index, even during a network partition. So the definitions are stamped entries
that merge to the same result on every node.

Rule 1: Each index is merged separately, and the later change wins. A dropped index leaves a tombstone: an entry without
words.
Rule 2: A flush of a database removes the entries that are older than its stamp, as it removes keys.
Rule 3: The *floor* is a stamp below which all members have seen every change. It rises only while all members have the
same config. So if a config lacks an entry below its floor, that index was dropped, and no tombstone is needed.
Rule 4: An alias is an entry like an index, so a name is never both. An alias counts only while its index exists.
Rule 5: Each FT.ALTER adds an entry beside that of its index, so concurrent ones are all kept. Such an *addition* names
the stamp of the index, and is removed with it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Final, NamedTuple

import msgspec

from respkv.databases import DATABASES

INDEXES_MAX: Final = 200
"""The limit for all databases together."""
ALIASES_MAX: Final = 400
_ALIAS: Final = b"ALIAS"
_ADD: Final = b"ADD"
"""The first words of an alias and of an addition. No valid definition begins with either."""
_STAMP_MAX: Final = 2**64 - 1
Words = tuple[bytes, ...]
"""The arguments of FT.CREATE after the name of the index."""


class Entry(NamedTuple):
    """The last change of an index or an alias, or an addition to an index."""

    database: Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]
    name: bytes
    stamp: int
    words: Words
    """Empty if the index or the alias was dropped."""

    @property
    def is_addition(self) -> bool:
        return self.words[:1] == (_ADD,)

    @property
    def aliased(self) -> bytes | None:
        """The name of the index, if the entry is an alias."""
        return self.words[1] if len(self.words) == 2 and self.words[0] == _ALIAS else None

    @property
    def is_index(self) -> bool:
        return bool(self.words) and not self.is_addition and self.aliased is None

    def adding(self, fields: Words) -> Words:
        """Return the words of an addition to this index."""
        return (_ADD, b"%d" % self.stamp, *fields)


def alias_of(index: bytes) -> Words:
    """Return the words of an alias."""
    return _ALIAS, index


class IndexDefinitions(msgspec.Struct, frozen=True, array_like=True):
    """The indexes of all databases."""

    floor: int
    entries: tuple[Entry, ...]
    """Sorted, with one for each database and name, apart from additions."""

    def defined(self) -> list[Entry]:
        """Return the indexes that exist."""
        return [entry for entry in self.entries if entry.is_index]

    def additions(self) -> dict[tuple[int, bytes], list[Words]]:
        """Return the fields of each FT.ALTER in their order, by the database and the name of the index."""
        found: dict[tuple[int, bytes], list[Words]] = {}
        for entry in self.entries:
            if entry.is_addition:
                found.setdefault(entry[:2], []).append(entry.words[2:])
        return found

    def aliases(self) -> dict[tuple[int, bytes], bytes]:
        """Return the name of the index of each alias, by the database and the name of the alias."""
        indexes = {entry[:2] for entry in self.defined()}
        named = [(entry, name) for entry in self.entries if (name := entry.aliased) is not None]
        return {entry[:2]: name for entry, name in named if (entry.database, name) in indexes}


NO_INDEXES: Final = IndexDefinitions(0, ())


def merge(left: IndexDefinitions, right: IndexDefinitions, *, flush_stamps: Mapping[int, int]) -> IndexDefinitions:
    """Return the later change of each index, without the entries that a flush of their database has removed."""
    floor = max(left.floor, right.floor)
    kept = [*_not_dropped_by(left, other=right), *_not_dropped_by(right, other=left)]
    latest = {(entry.database, entry.name): entry for entry in sorted(kept) if not entry.is_addition}
    entries = [
        entry
        for entry in latest.values()
        if entry.stamp >= flush_stamps.get(entry.database, 0) and (entry.words or entry.stamp >= floor)
    ]
    starts = {entry[:2]: entry.adding(()) for entry in entries if entry.is_index}
    additions = {entry for entry in kept if entry.is_addition and entry.words[:2] == starts.get(entry[:2])}
    return IndexDefinitions(floor, tuple(sorted([*entries, *additions])))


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
    entries = list(definitions.entries)
    names = [entry[:2] for entry in entries if not entry.is_addition]
    stamps = [definitions.floor, *[entry.stamp for entry in definitions.entries]]
    is_ordered = entries == sorted(set(entries)) and len(names) == len(set(names))
    return is_ordered and all(0 <= stamp <= _STAMP_MAX for stamp in stamps)
