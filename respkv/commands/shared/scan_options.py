"""MATCH, COUNT and TYPE of SCAN, HSCAN, SSCAN and ZSCAN, and how the last three walk through a collection."""

from __future__ import annotations

from typing import Any, Final

from respkv.commands.shared.cursors import cursor_of, parse_position
from respkv.commands.shared.elements import elements_of
from respkv.commands.shared.gathering import reach
from respkv.commands.shared.options import Options, Parsers, parse_options
from respkv.datatypes.elements.names import CURSOR_BITS, position_of, scan
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.kinds.base import Kind
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.types.unexpired import UnexpiredCells
from respkv.errors import SyntaxProblemError
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.glob import matches
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import array, bulk, bulks
from respkv.versions.records import HASH, SORTED_SET

SCAN_OPTIONS: Final = "[MATCH pattern:pattern] [COUNT count:integer]"
COUNT_DEFAULT: Final = 10
_COMPACT_ENCODINGS: Final = frozenset((b"listpack", b"listpackex", b"intset"))
"""Redis returns a collection with such an encoding in one page, whatever COUNT says."""
NO_KIND: Final = -1
"""A type that no key has."""
_NAMES_ONLY: Final[dict[int, Parsers]] = {HASH: {b"NOVALUES": None}, SORTED_SET: {b"NOSCORES": None}}
_SCANS: Final = {b"NOVALUES": "HSCAN", b"NOSCORES": "ZSCAN"}


def parse_scan(words: list[bytes]) -> tuple[bytes | None, int, int]:
    """Return the pattern, the count and the type after the cursor of SCAN. The type 0 stands for all of them."""
    options = _parse_options(words, {b"TYPE": lambda word: KINDS.named(word) or NO_KIND})
    return options.get(b"MATCH"), options.get(b"COUNT", COUNT_DEFAULT), options.get(b"TYPE", 0)


def _parse_options(words: list[bytes], further: Parsers) -> Options:
    return parse_options(words, {b"MATCH": parse_pattern, b"COUNT": _parse_count, **further}, error=_wrong_option)


def _wrong_option(word: bytes) -> SyntaxProblemError:
    name = word.upper()
    return SyntaxProblemError(f"{name.decode()} option can only be used in {_SCANS[name]}" if name in _SCANS else "")


def _parse_count(word: bytes) -> int:
    count = parse_integer(word)
    if count < 1:
        raise SyntaxProblemError
    return count


def parse_pattern(word: bytes) -> bytes | None:
    """Return the pattern, or None if all names match. Raises ClientError if it is too long."""
    matches(word, b"-")
    return None if word == b"*" else word


def scan_names[E: Part](db: Keyspace, words: list[bytes], kind: Kind[E, Any]) -> tuple[E, int, list[bytes], bool]:
    """Return the collection of HSCAN, SSCAN or ZSCAN, the next cursor, and the names that were found.

    The last result says whether the client wants only the names.
    """
    start = parse_position(words[2], db.features)
    part = elements_of(db, words[1], kind)
    # Like Redis, do not check the options if the key does not exist.
    options = _parse_options(words[3:] if part else [], _NAMES_ONLY.get(kind.code, {}))
    pattern, count = options.get(b"MATCH"), options.get(b"COUNT", COUNT_DEFAULT)
    if kind.encoding(part) not in _COMPACT_ENCODINGS:
        cells, count = part.cells, min(count, reach(db, part.cells))
        end, names = cells.scan(start, count) if isinstance(cells, UnexpiredCells) else scan(cells, start, count)
    elif start and not start >> CURSOR_BITS:
        # The collection has shrunk during this scan. Its last page does not repeat the earlier ones.
        end, names = 0, [name for name in part.cells if position_of(name) >= start]
    else:
        end, names = 0, list(part.cells)
    found = names if pattern is None else [name for name in names if matches(pattern, name)]
    return part, cursor_of(end, db.features, start=start), found, not _SCANS.keys().isdisjoint(options)


def scan_reply(cursor: int, words: list[bytes]) -> bytes:
    return array([bulk(b"%d" % cursor), bulks(words)])
