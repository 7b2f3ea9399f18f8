"""Streams. Pure.

name of a cell                         value
the ID of an entry                     its fields and values, as clients receive them
`STATE`                                what is known of removed entries
longer names, see `consumer_groups`    consumer groups
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell, entries_of
from respkv.datatypes.elements.parts import Part, Parts
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.base import Kind
from respkv.datatypes.rdb.encoding import FileReader
from respkv.datatypes.rdb.streams import packed_stream, read_cells, read_stream
from respkv.datatypes.types.consumer_groups import is_of_group, keep_late_entries
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID
from respkv.datatypes.types.streams import GROUP, STATE, STATE_BYTES, Stream
from respkv.resp.replies import count_of_bulks
from respkv.versions.records import STREAM, VERSION_BYTES

_VERSIONS: Final = {15: 1, 19: 2, 21: 3, 26: 4, 27: 5}
"""Maps each RDB type of streams to its format version in `rdb.streams`."""
_WRITTEN: Final = b"\x13"
"""The RDB type that respkv writes (19). The oldest type, 15, lacks some of the counters."""
_ENTRY_COST: Final = 4
"""The extra cost of an entry in RESTORE, which also has to unpack it from its listpack."""


class StreamKind(Kind[Stream, Stream]):
    """Streams. A payload decodes to a detached `Stream`, whose cells have no real versions."""

    def __init__(self) -> None:
        super().__init__(
            code=STREAM,
            name="stream",
            is_ordered=True,
            numbers=None,
            feature=None,
            is_patched_whole=False,
            readers={number: partial(read_stream, version=version) for number, version in _VERSIONS.items()},
            pieces=None,
        )

    def new_part(self, cells: Cells) -> Part:
        return Stream(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return all(_is_of_stream(name, entry[VERSION_BYTES:]) for name in cells for entry in entries_of(cells[name])[0])

    def may_grow(self, *, written_count: int, removed_count: int) -> bool:
        # Removing entries also writes one cell, the stream's state.
        return written_count > removed_count

    def encoding(self, part: Stream) -> bytes:
        return b"stream"

    def dump(self, part: Stream, seen: CausalContext) -> bytes:
        return _WRITTEN + b"".join(packed_stream(part, seen))

    def dump_in_steps(self, parts: Parts, now_ms: int) -> Iterator[bytes]:
        yield _WRITTEN
        yield from packed_stream(self.part_in(parts), parts.context)

    def read_in_steps(self, number: int, reader: FileReader) -> Iterator[tuple[bytes, ...]] | None:
        return read_cells(reader, _VERSIONS[number])

    def restore(self, value: Stream, part: Stream) -> None:
        part.copy_from(value)

    def restore_cost(self, value: Stream) -> int:
        return len(value) + _ENTRY_COST * value.length()

    def cells_of(self, value: Stream) -> Iterable[tuple[bytes, bytes]]:
        """Return the entries first, and the consumer groups last.

        If a group were written first, it would treat the entries as late, and consumers would start too early.
        """
        others = [name for names, _ in value.cells.walk(left=True, start=b"", end=FIRST_ID) for name in names]
        ordered = [name for name in others if not name.startswith(GROUP)] + value.group_names()
        return value.entries(FIRST_ID, LAST_ID) + [(name, value.get(name) or b"") for name in ordered]

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        original, copy = self.part_in(source), self.part_in(target)
        copy.copy_from(original)
        keep_late_entries(original, source.context, copy=copy)


def _is_of_stream(name: bytes, value: bytes) -> bool:
    if name == STATE:
        return len(value) == STATE_BYTES
    return _are_fields(value) if len(name) == len(STATE) else name.startswith(STATE) and is_of_group(name, value)


def _are_fields(value: bytes) -> bool:
    """Return whether a value is valid RESP for the fields and values of an entry."""
    count = count_of_bulks(value)
    return count > 0 and count % 2 == 0


STREAM_KIND: Final = StreamKind()
