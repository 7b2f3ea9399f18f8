"""Collects the changes of a command, and checks the limits of a document before it makes the first one.

A JSON command can change many places of one document. It records them in a `Draft` and commits them at the end, so that
an error leaves the document unchanged.

Rule: Changes are applied in the order in which they were recorded, so each location must be valid after all earlier
changes. A command therefore changes deeper values first (`deepest_first`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from respkv.datatypes.json.documents import Document
from respkv.datatypes.json.paths import Location, Match
from respkv.datatypes.json.texts import (
    DEPTH_MAX,
    TEXT_BYTES_MAX,
    Json,
    depth_of,
    encode,
    too_deep,
    too_large,
)
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.errors import RefusalError
from respkv.keyspace.keyspace import Keyspace

_DELETED: Final = object()
_WRITTEN_BYTES_MAX: Final = 2 * TEXT_BYTES_MAX
"""Limits the bytes that one command writes, so that a long value is refused before it is copied to many matches."""
CHANGES_MAX: Final = 50_000
"""Each value that a command sets, adds or increments is a cell, and so is each container that loses members. The
node does nothing else while it writes them."""


def deepest_first(matches: list[Match]) -> list[Match]:
    """Return each match once, deepest first. Changing one match then does not move any later one."""
    if len(matches) < 2:
        return matches
    return sorted(dict(matches).items(), key=lambda match: -len(match[0]))


def outermost(matches: list[Match]) -> list[Match]:
    """Return each match once, without those that are inside another."""
    if len(matches) < 2:
        return matches
    values = dict(matches)
    lengths = sorted({len(location) for location in values})
    return [
        (location, value)
        for location, value in values.items()
        if not any(location[:length] in values for length in lengths if length < len(location))
    ]


class Draft:
    """The changes of one command to one key. All methods but `commit` may raise ClientError."""

    def __init__(self, db: Keyspace, key: bytes, document: Document | None) -> None:
        """Without a document, the first change has to set the root."""
        self._db = db
        self._key = key
        self._document = document
        self.exists = document is not None
        self._changes: list[Callable[[Document], object]] = []
        self._changes_count = 0
        self._written_bytes = 0
        self._growth_bytes = 0
        """An upper bound on the growth of the document's JSON."""
        self._root: Json = None
        self._unseen: list[Match] = []
        """The values that were set or deleted, but not yet applied to `_root`."""
        self._copies: dict[int, Json] = {}
        """The containers in `_root` that are private copies and may be modified, by `id()`."""

    def value(self) -> Json:
        """Return the document as it will be after `commit`.

        It reflects only `put`, `add_member` and `remove_member`, because no command reads it after other changes.

        Only the changed containers are copied, so a call without new changes costs little.
        """
        if self._root is None and self._document is not None:
            self._root = self._document.value()
        for location, value in self._unseen:
            self._show(location, value)
        self._unseen.clear()
        return self._root

    def _show(self, location: Location, value: Json) -> None:
        if not location:
            self._root = value
            return
        container = self._root = self._own(self._root)
        for step in location[:-1]:
            inner = container[step] = self._own(container[step])
            container = inner
        if value is _DELETED:
            del container[location[-1]]
        else:
            container[location[-1]] = value

    def _own(self, container: Json) -> Json:
        if id(container) not in self._copies:
            container = container.copy()
            self._copies[id(container)] = container
        return container

    def put(self, location: Location, value: Json, *, old: Json) -> None:
        """Replace a value. `old` is not read for the root."""
        text = self._admit(value, depth=len(location))
        if location:
            self._unseen.append((location, value))
            self._growth_bytes += len(text) - len(encode(old))
            self._note(lambda document: document.set(location, value))
        else:
            self.exists, self._document = True, None
            self._growth_bytes = self._written_bytes = len(text)
            self._unseen, self._changes, self._changes_count = [(location, value)], [], 0
            self._note(lambda document: document.replace(text))

    def add_member(self, location: Location, value: Json) -> None:
        """Add a member to an object."""
        text = self._admit(value, depth=len(location))
        self._growth_bytes += len(encode(location[-1])) + len(text) + len(b":,")
        self._unseen.append((location, value))
        self._note(lambda document: document.set(location, value))

    def remove_member(self, location: Location, *, old: Json) -> None:
        """Delete a member of an object."""
        self._growth_bytes -= len(encode(location[-1])) + len(encode(old)) + len(b":")
        self._unseen.append((location, _DELETED))
        self._note(lambda document: document.delete([location]))

    def remove_elements(self, location: Location, indexes: Iterable[int]) -> None:
        self.remove([(*location, index) for index in indexes])

    def remove(self, locations: list[Location]) -> None:
        """Delete values from any containers. All locations refer to the document as it was before this call."""
        if locations:
            parents = {location[:-1] for location in locations}
            self._note(lambda document: document.delete(locations), count=len(parents))

    def insert(self, location: Location, index: int, values: list[Json]) -> None:
        text = self._admit(values, depth=len(location))
        self._growth_bytes += len(text) - 1
        self._note(lambda document: document.insert(location, index, values), count=len(values))

    def increment(self, location: Location, amount: int | float, *, old: Json) -> None:
        self._growth_bytes += len(encode(old + amount)) - len(encode(old))
        self._note(lambda document: document.add(location, amount))

    def clear(self, location: Location) -> None:
        self._note(lambda document: document.clear(location))

    def _note(self, change: Callable[[Document], object], *, count: int = 1) -> None:
        self._changes_count += count
        if self._changes_count > CHANGES_MAX:
            raise RefusalError(
                f"a command can make at most {CHANGES_MAX} changes in a JSON document: "
                "use several commands, or set the object or array as a whole"
            )
        self._changes.append(change)

    def _admit(self, value: Json, *, depth: int) -> bytes:
        """Encode a value that will be inside `depth` containers, and check the limits on size and depth."""
        text = encode(value)
        self._written_bytes += len(text)
        if self._written_bytes > _WRITTEN_BYTES_MAX:
            raise too_large()
        if depth + text.count(b"[") + text.count(b"{") > DEPTH_MAX and depth + depth_of(value) > DEPTH_MAX:
            raise too_deep()
        return text

    def check(self) -> None:
        """Refuse growth beyond the limit. A document that merging has made too large may still shrink."""
        document, room = self._document, TEXT_BYTES_MAX - self._growth_bytes
        if self._growth_bytes <= 0:
            return
        # `size_max` can be too high, but costs nothing.
        if room < 0 or (document is not None and document.size_max > room and len(document.text()) > room):
            raise too_large()

    def commit(self) -> None:
        """Check the size, and apply the changes. If there are none, the key is not written."""
        self.check()
        if self._changes:
            document = self._db.write(self._key, DOCUMENT_KIND)
            for change in self._changes:
                change(document)
