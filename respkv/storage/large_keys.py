"""Remembers which keys of a store are the largest, in memory or on disk (RESPKV LARGE). Pure.

The store sees every record anyway: when it is written, and in the startup scan. It reports the records that are longer
than a threshold, the *gate* (`gate_bytes`), and their keys become *candidates*. Open collections are not reported while
they change, because `OpenCollections` lists them. They become candidates when they are packed or leave memory.

Rule 1: A candidate in memory is measured on request, and also when it leaves memory. So shrinking, deleting, expiring
and flushing a key need no hook.
Rule 2: Candidates compete only within their *group*: the keys of a database with the same text before the first colon.
So the keys of one program do not crowd out those of another.
Rule 3: The gate limits the CPU cost. It is 0 while few records arrive, doubles while many exceed it, and is reset to 0
each second.
Rule 4: The largest size that was skipped is remembered, so that a reply can say how large an unlisted key may be.
"""

from __future__ import annotations

from itertools import filterfalse
from typing import Any, Final

import msgspec

from respkv.databases import prefix_of
from respkv.datatypes.collection import Collection
from respkv.placement.layout import Layout
from respkv.storage.open_collections import OpenCollections
from respkv.storage.paged_rows import cells_bytes, cells_count, is_root
from respkv.versions.records import (
    EXPIRING_HEADER_BYTES,
    FOREVER,
    FORM_AT,
    HEADER_BYTES,
    PLAIN_FORM_MAX,
    STRING,
    VALUE,
    VALUE_EXPIRING,
    VERSION_BYTES,
    context_end,
    expiry_of,
    hidden_from_ms,
    holds_value,
    is_collection,
    kind_of,
)

KEPT: Final = 50
"""A group keeps this many keys with the most bytes, and as many with the most elements."""
GROUP_KEYS_MAX: Final = 4 * KEPT
GROUPS_MAX: Final = 64
"""Beyond this many groups, keys with a new prefix share one group per database."""
PREFIX_BYTES_MAX: Final = 64
KEY_BYTES_MAX: Final = 64 << 10
"""A key with a longer name is no candidate."""
GROUP_NAMES_BYTES_MAX: Final = 4 * KEY_BYTES_MAX
GATE_BYTES_MIN: Final = 64
GATE_BYTES_MAX: Final = 4096
"""The gate stops here, because writing a longer record costs far more than measuring it."""
FLOORS_S: Final = 10
NOTES_AT_ONCE: Final = 5000
NOTES_PER_SECOND: Final = 50
NOTES_PER_DOUBLING: Final = 8

_decode_parts: Final[Any] = msgspec.msgpack.Decoder(tuple[dict[int, msgspec.Raw], msgspec.Raw]).decode
"""Untyped, because the stubs of msgspec declare `Raw` a subclass of bytes. Compiled code would check that and fail."""


class Size:
    """How large a key is."""

    __slots__ = ("elements", "expires_ms", "kind", "value_bytes", "version")

    def __init__(self, record: bytes, *, value_bytes: int, elements: int) -> None:
        self.version = record[:VERSION_BYTES]
        self.kind = kind_of(record)
        self.expires_ms: int = hidden_from_ms(record) if is_collection(record) else expiry_of(record) or FOREVER
        self.value_bytes = value_bytes
        self.elements: int = 0 if self.kind == STRING else elements


def size_of_row(row: bytes) -> Size | None:
    """Measure a whole record or a root. Returns None if it holds no value."""
    if not holds_value(row):
        return None
    if is_root(row):
        return Size(row, value_bytes=cells_bytes(row), elements=cells_count(row, kind_of(row)))
    if is_collection(row):
        return Size(row, value_bytes=len(row) - context_end(row), elements=_packed_count(row))
    form = row[FORM_AT]
    header_bytes = HEADER_BYTES if form == VALUE else EXPIRING_HEADER_BYTES if form == VALUE_EXPIRING else 0
    return Size(row, value_bytes=len(row) - header_bytes, elements=0)


def _packed_count(record: bytes) -> int:
    """Return the number of elements of a packed collection, from the header of their map in MessagePack."""
    at, kind = context_end(record), kind_of(record)
    if len(record) <= at + 3 or kind == STRING:
        return 0
    has_one_part = record[at + 1] == 0x81
    head = record[at + 3 : at + 8] if has_one_part else bytes(_decode_parts(record[at:])[0].get(kind, b"\x80"))
    if head[0] == 0xDE:
        return int.from_bytes(head[1:3], "big")
    return int.from_bytes(head[1:5], "big") if head[0] == 0xDF else head[0] & 0x0F


def _size_of_open(record: bytes, collection: Collection) -> Size | None:
    if not holds_value(record):
        return None
    part = collection.parts.get(kind_of(record))
    return Size(record, value_bytes=collection.packed_bytes(), elements=0 if part is None else len(part.cells))


class Group:
    """The candidates with one prefix."""

    __slots__ = (
        "floor_bytes",
        "floor_elements",
        "keys",
        "missed_bytes",
        "missed_elements",
        "missed_version",
        "names_bytes",
    )

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.names_bytes = 0
        self.floor_bytes = -1
        self.floor_elements = -1
        """A key has to exceed `floor_bytes` or `floor_elements` to enter. `LargeKeys.open_groups` resets both."""
        self.missed_bytes = self.missed_elements = 0
        """The most bytes and the most elements of any key that was dropped from the group or refused."""
        self.missed_version = b""
        """The newest version of any dropped or refused key. A later flush has removed them all."""

    def miss(self, size: Size) -> None:
        self.missed_bytes = max(self.missed_bytes, size.value_bytes)
        self.missed_elements = max(self.missed_elements, size.elements)
        self.missed_version = max(self.missed_version, size.version)


class LargeKeys:
    """The candidates of a store."""

    def __init__(
        self,
        layout: Layout,
        partitions: list[dict[bytes, bytes]],
        *,
        flush_stamps: list[bytes],
        elements: OpenCollections,
    ) -> None:
        """All arguments belong to the store, which changes them in place."""
        self._layout = layout
        self._partitions = partitions
        self._flush_stamps = flush_stamps
        self._elements = elements
        self._groups: dict[bytes, Group] = {}
        self._sizes: dict[bytes, Size | None] = {}
        """The candidates. A size here is valid only while its key is not in memory."""
        self.gate_bytes = 0
        self.gate_peak_bytes = 0
        """The highest gate so far. Records up to this length may never have been reported."""
        self._notes_left = NOTES_AT_ONCE
        self._second = 0
        self._now_ms = 0

    def note_time(self, now_ms: int) -> None:
        """Reset the gate every second, and the floors of the groups every `FLOORS_S` seconds."""
        second, self._now_ms = now_ms // 1000, now_ms
        if second // FLOORS_S != self._second // FLOORS_S:
            self.open_groups()
        if second != self._second:
            self._notes_left = min(self._notes_left + NOTES_PER_SECOND * max(second - self._second, 1), NOTES_AT_ONCE)
            self._second, self.gate_bytes = second, 0

    def open_groups(self) -> None:
        """Admit keys of any size again, because the candidates may have been deleted. A flush has to call this."""
        for group in self._groups.values():
            group.floor_bytes, group.floor_elements = -1, -1

    def note(self, key: bytes, row: bytes) -> None:
        """Take note of a record that is longer than `gate_bytes`, or of a root. The store has it already."""
        if self.gate_bytes < GATE_BYTES_MAX:
            self._count_note()
        group = self.group_of(key)
        if (len(row) - HEADER_BYTES > group.floor_bytes or row[FORM_AT] > PLAIN_FORM_MAX) and key not in self._sizes:
            self._offer(group, key, size_of_row(row))

    def _count_note(self) -> None:
        self._notes_left -= 1
        if self._notes_left <= 0:
            self._notes_left = NOTES_PER_DOUBLING
            self.gate_bytes = max(2 * self.gate_bytes, GATE_BYTES_MIN)
            self.gate_peak_bytes = max(self.gate_peak_bytes, self.gate_bytes)

    def note_row(self, key: bytes, row: bytes) -> None:
        """Take note of a row that stays on disk. `row` is ABSENT if it was deleted there."""
        if key in self._sizes:
            self._sizes[key] = size_of_row(row)
        elif len(row) > self.gate_bytes or is_root(row):
            self.note(key, row)

    def note_leaving(self, key: bytes, record: bytes) -> None:
        """Measure a key that is leaving memory. Call this before its open collection is dropped."""
        if key in self._sizes:
            self._sizes[key] = self._size_in_memory(key, record)
        elif self._elements.is_open(key):
            self._offer(self.group_of(key), key, self._size_in_memory(key, record))

    def group_of(self, key: bytes) -> Group:
        # The prefix of a database has no colon.
        group = self._groups.get(key[: key.find(b":", 0, PREFIX_BYTES_MAX) + 1] or prefix_of(key))
        return self._add_group(key) if group is None else group

    def _add_group(self, key: bytes) -> Group:
        prefix = key[: key.find(b":", 0, PREFIX_BYTES_MAX) + 1]
        if not prefix or len(self._groups) >= GROUPS_MAX:
            prefix = prefix_of(key)
        if prefix not in self._groups:
            self._groups[prefix] = Group()
        return self._groups[prefix]

    def _offer(self, group: Group, key: bytes, size: Size | None) -> None:
        if size is None:
            return
        if len(key) > KEY_BYTES_MAX or (
            size.value_bytes <= group.floor_bytes and size.elements <= group.floor_elements
        ):
            group.miss(size)
            return
        self._sizes[key] = size
        group.keys.append(key)
        group.names_bytes += len(key)
        if len(group.keys) >= GROUP_KEYS_MAX or group.names_bytes > GROUP_NAMES_BYTES_MAX:
            self._prune(group)

    def _prune(self, group: Group) -> None:
        """Keep only the largest keys of a group. Their names may use half of `GROUP_NAMES_BYTES_MAX`."""
        sizes: dict[bytes, Size] = {}
        for key in group.keys:
            size = self.size_of(key, self._now_ms)
            if size is not None:
                sizes[key] = size
        by_bytes = sorted([(size.value_bytes, key) for key, size in sizes.items()], reverse=True)
        by_elements = sorted([(size.elements, key) for key, size in sizes.items() if size.elements], reverse=True)
        kept: dict[bytes, None] = {}
        group.names_bytes = 0
        for rank in range(KEPT):
            for _, key in by_bytes[rank : rank + 1] + by_elements[rank : rank + 1]:
                if key not in kept and group.names_bytes + len(key) <= GROUP_NAMES_BYTES_MAX // 2:
                    kept[key] = None
                    group.names_bytes += len(key)
        for key in group.keys:
            if key not in kept:
                del self._sizes[key]
                if key in sizes:
                    group.miss(sizes[key])
        group.keys = list(kept)
        group.floor_bytes = by_bytes[KEPT - 1][0] if len(by_bytes) >= KEPT else -1
        group.floor_elements = by_elements[KEPT - 1][0] if len(by_elements) >= KEPT else 0
        if len(by_bytes) >= KEPT:
            # This covers the strings that `note` refuses from now on.
            group.miss(sizes[by_bytes[KEPT - 1][1]])

    def _size_in_memory(self, key: bytes, record: bytes) -> Size | None:
        collection = self._elements.view().get(key)
        return size_of_row(record) if collection is None else _size_of_open(record, collection)

    def size_of(self, key: bytes, now_ms: int) -> Size | None:
        """Return the present size of a candidate, or None if clients do not see it."""
        partition = self._layout.partition(key)
        record = self._partitions[partition].get(key)
        size = self._sizes.get(key) if record is None else self._size_in_memory(key, record)
        if size is None or size.expires_ms <= now_ms or size.version < self._flush_stamps[partition]:
            return None
        return None if self._layout.is_hidden(partition) else size

    def candidates(self) -> list[bytes]:
        """Return the keys that may be among the largest. Some may not exist any more."""
        return list(self._sizes) + list(filterfalse(self._sizes.__contains__, self._elements.view()))

    def clear(self) -> None:
        """Note that the store is empty."""
        self._groups = {}
        self._sizes = {}
        self.gate_bytes = self.gate_peak_bytes = 0
        self._notes_left = NOTES_AT_ONCE
