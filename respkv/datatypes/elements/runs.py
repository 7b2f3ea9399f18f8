"""Makes packed sections from the MessagePack of many cells, without decoding all of them at once. Pure.

As Python objects, short cells take five times their packed size. So a long value is handled in *runs*: packed maps of
at most one section's worth of cells, each of which has a single entry. A record with other cells has no runs, and is
decoded whole.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from librt.strings import read_u16_be, read_u32_be
from xxhash import xxh64_digest

from respkv.datatypes.elements import sections
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.packed_units import map_header, map_start
from respkv.datatypes.elements.sections import FRAMING_BYTES, Cells, Section
from respkv.pulse import PULSE
from respkv.versions.records import COLLECTION, FORM_AT, HASH, LIST, SET, SORTED_SET, VERSION_BYTES, context_end

LONG_CELLS_MIN = 4096
"""Fewer cells are decoded at once. It is not `Final`, because tests change it."""
_KINDS: Final = (SET, SORTED_SET, HASH, LIST)
"""The types whose cells can be validated and loaded independently of each other."""
_ONE_PART: Final = b"\x92\x81"
_NO_REMOVALS: Final = b"\x90"
"""How a `cells.Body` with runs begins and ends."""
_BIN_8: Final = 0xC4
_BIN_16: Final = 0xC5
_BIN_32: Final = 0xC6
_PREFIXES: Final = 1 << 32
"""The first four bytes of a hash select its section."""
_digest: Final = xxh64_digest
_encode: Final = msgspec.msgpack.Encoder().encode
decode_run: Final = msgspec.msgpack.Decoder(dict[bytes, bytes]).decode


class Runs:
    """The runs of a record."""

    def __init__(self, record: bytes, *, kind: int, offsets: list[int], counts: list[int]) -> None:
        """`offsets` has the start of each run, and the end of the last one."""
        self.kind = kind
        self._record, self._offsets, self._counts = record, offsets, counts

    def packed(self) -> Iterator[bytes]:
        for number, count in enumerate(self._counts):
            PULSE.step(count)
            yield map_header(count) + self._record[self._offsets[number] : self._offsets[number + 1]]

    def cells(self) -> Cells | None:
        """Return the cells in packed sections, or None if they belong to a list and are not in its order."""
        if self.kind == LIST:
            return _in_order(self.packed())
        return by_hash(self.packed(), count=sum(self._counts), size=len(self._record))


def may_have_runs(record: bytes) -> bool:
    return len(record) > LONG_CELLS_MIN * VERSION_BYTES and record[FORM_AT] == COLLECTION


def runs_of(record: bytes) -> Runs | None:
    """Return the runs of a record that has many cells of one type and no removals. Its body may be malformed."""
    if not may_have_runs(record) or not record.endswith(_NO_REMOVALS):
        return None
    at = context_end(record)
    head = record[at : at + 8]
    if len(head) < 8 or not head.startswith(_ONE_PART) or head[2] not in _KINDS:
        return None
    count, start = map_start(head[3:])
    if count < LONG_CELLS_MIN:
        return None
    try:
        return _cut(record, kind=head[2], at=at + 3 + start, left_count=count)
    except IndexError, ValueError:
        return None


def _cut(record: bytes, *, kind: int, at: int, left_count: int) -> Runs | None:
    """Divide the cells from an offset on into runs. Raises IndexError or ValueError unless all are pairs of strings."""
    offsets, cells_max, bytes_max = [at], sections.CELLS_MAX, sections.SECTION_BYTES_MAX
    counts: list[int] = []
    while left_count:
        count, count_max, end_max = 0, min(left_count, cells_max), at + bytes_max
        while count < count_max:
            end = at + 2 + record[at + 1] if record[at] == _BIN_8 else _long_string(record, at)[1]
            end = end + 2 + record[end + 1] if record[end] == _BIN_8 else _long_string(record, end)[1]
            if end > end_max and count:
                break
            at, count = end, count + 1
        PULSE.step(count)
        offsets.append(at)
        counts.append(count)
        left_count -= count
    return Runs(record, kind=kind, offsets=offsets, counts=counts) if at == len(record) - 1 else None


def _long_string(packed: bytes, at: int) -> tuple[int, int]:
    """Return the start and the end of the content of a string whose length takes more than one byte."""
    if packed[at] == _BIN_16:
        return at + 3, at + 3 + int(read_u16_be(packed, at + 1))
    if packed[at] == _BIN_32:
        return at + 5, at + 5 + int(read_u32_be(packed, at + 1))
    raise ValueError("not a string")


def _in_order(runs: Iterable[bytes]) -> Cells | None:
    """Make a section of each run. Returns None if their ranges of names overlap."""
    found: list[tuple[bytes, Section]] = []
    last = b""
    for run in runs:
        cells = decode_run(run)
        first = min(cells)
        if found and first <= last:
            return None
        last = max(cells)
        found.append((first, _packed_section(cells)))
    return _filled(found, is_ordered=True)


def by_hash(runs: Iterable[bytes], *, count: int, size: int) -> Cells:
    """Return the cells of an unordered type in packed sections. The runs have `count` cells in about `size` bytes.

    Hashes are evenly distributed, so equal ranges of them give sections that are about three quarters full.
    """
    full_count = max(count // sections.CELLS_MAX, size // sections.SECTION_BYTES_MAX)
    ranges_count = min(full_count * 4 // 3 + 1, count)
    width = _PREFIXES // ranges_count + 1
    buffers, counts = [bytearray() for _ in range(ranges_count)], [0] * ranges_count
    for run in runs:
        PULSE.announce_bytes(len(run))
        _distribute(run, buffers, counts, width=width)
    found: list[tuple[bytes, Section]] = []
    for number, buffer in enumerate(buffers):
        if counts[number]:
            run = map_header(counts[number]) + bytes(buffer)
            buffer.clear()
            found += _sections_of(run, start=(number * width).to_bytes(4, "big") + bytes(4))
    return _filled(found, is_ordered=False)


def _distribute(run: bytes, buffers: list[bytearray], counts: list[int], *, width: int) -> None:
    """Append each packed name and cell to the buffer for its range of hashes, and count it."""
    count, at = map_start(run)
    for _ in range(count):
        if run[at] == _BIN_8:
            start, stop = at + 2, at + 2 + run[at + 1]
        else:
            start, stop = _long_string(run, at)
        end = stop + 2 + run[stop + 1] if run[stop] == _BIN_8 else _long_string(run, stop)[1]
        number = int(read_u32_be(_digest(run[start:stop]), 0)) // width
        buffers[number] += run[at:end]
        counts[number] += 1
        at = end


def _sections_of(run: bytes, *, start: bytes) -> list[tuple[bytes, Section]]:
    """Return the section for a range of hashes, or several if it has too many cells or bytes."""
    PULSE.announce_bytes(len(run))
    section = _packed_section(decode_run(run))
    if section.count == 1 or (section.count <= sections.CELLS_MAX and len(run) <= sections.SECTION_BYTES_MAX):
        return [(start, section)]
    bounds, units = Cells().pieces_of(section)
    pieces = [sections.as_section(unit) for unit in units]
    for piece in pieces:
        piece.close()
    return list(zip([start, *bounds], pieces, strict=True))


def _packed_section(cells: dict[bytes, Cell]) -> Section:
    """Return a packed section of the decoded cells of a run.

    They are packed again, because a peer may have repeated a name or padded a length, and `find_cell` allows neither.
    """
    section = Section(packed=_encode(cells), count=len(cells))
    section.packed_bytes = len(b"".join(cells)) + len(b"".join(cells.values())) + FRAMING_BYTES * len(cells)
    return section


def _filled(found: list[tuple[bytes, Section]], *, is_ordered: bool) -> Cells:
    cells = Cells(is_ordered=is_ordered)
    cells.fill(found)
    return cells
