"""Sorted sets. The name of a cell is the member, and its value the score (see `types.sorted_sets`). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import isnan
from typing import Final

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import AT_LEAST, AT_MOST, Cell
from respkv.datatypes.elements.parts import Part, Parts
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.base import Kind, Pieces, by_section, have_short_names
from respkv.datatypes.rdb.encoding import FileReader, Reader, string
from respkv.datatypes.rdb.listpacks import listpack_elements, ziplist_elements
from respkv.datatypes.rdb.values import counted_head, counted_payload, named, paired
from respkv.datatypes.types.sorted_sets import DOUBLES, SCORE_END, SortedSet, is_score_at, pack_score, unpack_score
from respkv.errors import MalformedDumpError
from respkv.versions.records import SORTED_SET, VERSION_BYTES

LISTPACK_MEMBERS_MAX: Final = 128
_WRITTEN: Final = 5
"""The RDB type that respkv writes."""
_TEXTS_OF_SCORES: Final = {253: "nan", 254: "inf", 255: "-inf"}


class SortedSetKind(Kind[SortedSet, dict[bytes, bytes]]):
    """Sorted sets. A payload decodes to a dict of the members and their packed scores."""

    def __init__(self) -> None:
        super().__init__(
            code=SORTED_SET,
            name="zset",
            is_ordered=False,
            numbers=DOUBLES,
            feature=None,
            is_patched_whole=False,
            readers={3: _texts, 5: _doubles, 12: _ziplist, 17: _listpack},
            pieces=SortedSetPieces(measure=b"ZCARD", scan=b"ZSCAN", write=b"ZADD", words_count=2),
        )

    def new_part(self, cells: Cells) -> Part:
        return SortedSet(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        for cell in cells.values():
            if not (_has_score(cell) if isinstance(cell, bytes) else all(_has_score(entry) for entry in cell[0])):
                return False
        return True

    def encoding(self, part: SortedSet) -> bytes:
        return b"listpack" if have_short_names(part.cells, count_max=LISTPACK_MEMBERS_MAX) else b"skiplist"

    def dump(self, part: SortedSet, seen: CausalContext) -> bytes:
        return _dump(part.values())

    def dump_in_steps(self, parts: Parts, now_ms: int) -> Iterator[bytes]:
        part = self.part_in(parts)
        yield counted_head(_WRITTEN, len(part))
        for cells in by_section(part.cells):
            yield b"".join([_packed_member(member, part.get(member) or b"") for member in cells])

    def read_in_steps(self, number: int, reader: FileReader) -> Iterator[tuple[bytes, ...]] | None:
        return _in_steps(number, reader) if number in {3, _WRITTEN} else None

    def restore(self, value: dict[bytes, bytes], part: SortedSet) -> None:
        part.put_all(value.items())

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        self.part_in(target).put_all(self.part_in(source).elements())


class SortedSetPieces(Pieces[dict[bytes, bytes]]):
    """An element is a member and the text of its score."""

    def divide(self, value: dict[bytes, bytes]) -> Iterable[tuple[bytes, ...]]:
        for member, score in value.items():
            yield member, _text_of(score)

    def dump(self, elements: Iterable[tuple[bytes, ...]]) -> bytes | None:
        scores = {element[0]: pack_score(float(element[1])) for element in elements}
        return _dump(scores) if scores else None

    def arguments(self, words: list[bytes]) -> list[bytes]:
        return words[::-1]


def _has_score(entry: bytes) -> bool:
    is_whole = len(entry) == SCORE_END or entry[SCORE_END:] in {AT_LEAST, AT_MOST}
    return is_whole and is_score_at(entry, VERSION_BYTES)


def _dump(scores: dict[bytes, bytes]) -> bytes:
    return counted_payload(_WRITTEN, [_packed_member(member, score) for member, score in scores.items()])


def _packed_member(member: bytes, score: bytes) -> bytes:
    # The number is the same as in a cell, but little-endian.
    return string(member) + score[::-1]


def _texts(reader: Reader) -> dict[bytes, bytes]:
    return named([(reader.string(), _packed(_score_in_text(reader))) for _ in range(reader.length())])


def _doubles(reader: Reader) -> dict[bytes, bytes]:
    count = reader.length()
    scores: dict[bytes, bytes] = {}
    for _ in range(count):
        member = reader.string()
        scores[member] = _packed(reader.double())
    if len(scores) != count:
        raise MalformedDumpError
    return scores


def _in_steps(number: int, reader: Reader) -> Iterator[tuple[bytes, ...]]:
    for _ in range(reader.length()):
        member = reader.string()
        yield member, _text_of(_packed(reader.double() if number == _WRITTEN else _score_in_text(reader)))


def _text_of(score: bytes) -> bytes:
    return repr(unpack_score(score)).encode()


def _ziplist(reader: Reader) -> dict[bytes, bytes]:
    return _scores(reader.elements(ziplist_elements))


def _listpack(reader: Reader) -> dict[bytes, bytes]:
    return _scores(reader.elements(listpack_elements))


def _scores(words: list[bytes]) -> dict[bytes, bytes]:
    return {member: _packed(float(text)) for member, text in paired(words).items()}


def _score_in_text(reader: Reader) -> float:
    size = reader.byte()
    return float(_TEXTS_OF_SCORES.get(size) or reader.take(size))


def _packed(score: float) -> bytes:
    if isnan(score):
        raise MalformedDumpError
    return pack_score(score)


SORTED_SET_KIND: Final = SortedSetKind()
