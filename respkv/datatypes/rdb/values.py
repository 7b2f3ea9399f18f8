"""Values as DUMP returns them and RESTORE takes them: a type, the value, and the footer that `encoding` describes.

Pure. Redis has several types for each kind of collection, because it saves small ones in packed forms. respkv reads all
of them. It writes the oldest ones, which every Redis reads: a count, then the elements as strings, with the scores of a
sorted set as numbers. Streams are an exception, because the oldest type lacks some of their counters, and so are
hashes whose fields expire.

To add a kind: a line in `_READERS`, its layout in `layouts`, and its form in `dumped`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.rdb.encoding import Reader, length, opened, sealed, string
from respkv.datatypes.rdb.layouts import MODULE_VALUE, module_name, remembers_producers
from respkv.datatypes.rdb.listpacks import intset_elements, listpack_elements, ziplist_elements, zipmap_elements
from respkv.datatypes.rdb.streams import packed_stream, read_stream
from respkv.datatypes.types.deadlines import DEADLINE_MS_MAX
from respkv.datatypes.types.fields import Fields
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.sorted_sets import pack_score
from respkv.datatypes.types.streams import Stream
from respkv.errors import MalformedDumpError
from respkv.resp.budget import Budget
from respkv.versions.records import FOREVER, HASH, LIST, SET, SORTED_SET, STREAM, STRING


class ExpiringFields(dict[bytes, bytes]):
    """The fields and values of a hash, with the times at which some of them expire."""

    def __init__(self, values: dict[bytes, bytes], expiries: dict[bytes, int]) -> None:
        super().__init__(values)
        self.expiries = expiries
        """In unix ms."""

    def left_at(self, now_ms: int) -> dict[bytes, bytes]:
        """Return the fields that have not expired."""
        values = {name: value for name, value in self.items() if self.expiries.get(name, FOREVER) > now_ms}
        return with_expiries(values, {name: at_ms for name, at_ms in self.expiries.items() if at_ms > now_ms})


def with_expiries(values: dict[bytes, bytes], expiries: dict[bytes, int]) -> dict[bytes, bytes]:
    return ExpiringFields(values, expiries) if expiries else values


Elements = list[bytes] | dict[bytes, bytes] | Stream
"""The elements of a list, or the names and values of other collections, as `types.kinds` describes them. A string
is a list of one element."""

_TYPES: Final = {STRING: b"\x00", LIST: b"\x01", SET: b"\x02", HASH: b"\x04", SORTED_SET: b"\x05", STREAM: b"\x13"}
"""The types that respkv writes."""
_PLAIN_NODE: Final = 1
"""A node of a list that is a single long element, rather than a listpack."""
_TEXTS_OF_SCORES: Final = {253: "nan", 254: "inf", 255: "-inf"}
_EXPIRING_HASH: Final = b"\x18"
"""What respkv writes for a hash whose fields expire. Redis reads it since 7.4, and Valkey does not."""


class Value(NamedTuple):
    """What a payload holds."""

    kind: int
    elements: Elements

    def fill(self, part: Part) -> None:
        """Write the elements into an empty collection of the same kind: for `ExpiringFields`, into `Fields`."""
        if isinstance(self.elements, dict):
            for name, value in self.elements.items():
                part.put(name, value)
            if isinstance(self.elements, ExpiringFields):
                assert isinstance(part, Fields)
                for name, at_ms in self.elements.expiries.items():
                    part.set_expiry(name, at_ms)
        elif isinstance(self.elements, Stream):
            part.copy_from(self.elements)
        else:
            assert isinstance(part, List)
            part.push(self.elements, left=False)


def dumped_string(value: bytes) -> bytes:
    return sealed(_TYPES[STRING] + string(value))


def dumped(kind: int, part: Part, known: CausalContext) -> bytes:
    """Return a collection. `known` is what this copy of it has seen."""
    if isinstance(part, Stream):
        return sealed(_TYPES[kind] + packed_stream(part, known))
    if isinstance(part, List):
        return dumped_elements(kind, part.slice(0, len(part)))
    values = {name: part.get(name) or b"" for name in part.cells}
    return dumped_elements(kind, with_expiries(values, part.expiries()) if isinstance(part, Fields) else values)


def dumped_elements(kind: int, elements: list[bytes] | dict[bytes, bytes]) -> bytes:
    """Return what DUMP returns for the elements of a list, or for the names and values of another collection."""
    if isinstance(elements, ExpiringFields):
        return _dumped_expiring(elements)
    if isinstance(elements, list) or kind == SET:
        packed = [string(element) for element in elements]
    elif kind == HASH:
        packed = [string(name) + string(value) for name, value in elements.items()]
    else:
        assert kind == SORTED_SET
        # The number is the same as here, but little-endian.
        packed = [string(name) + score[::-1] for name, score in elements.items()]
    return sealed(_TYPES[kind] + length(len(elements)) + b"".join(packed))


def _dumped_expiring(fields: ExpiringFields) -> bytes:
    """The inverse of `_expiring_pairs`."""
    first_ms = min(fields.expiries.values())
    packed = [
        length(fields.expiries.get(name, first_ms - 1) - first_ms + 1) + string(name) + string(value)
        for name, value in fields.items()
    ]
    return sealed(_EXPIRING_HASH + first_ms.to_bytes(8, "little") + length(len(fields)) + b"".join(packed))


def restored(payload: bytes, budget: Budget | None = None) -> Value:
    """Return what a payload holds. Raises ClientError with Redis's text if it is damaged."""
    reader = Reader(opened(payload))
    reader.budget = budget or reader.budget
    try:
        kind, read = _READERS[reader.byte()]
        value = Value(kind, read(reader))
    except (KeyError, IndexError, ValueError, struct.error):
        raise MalformedDumpError from None
    if not value.elements:
        raise MalformedDumpError
    return value


def why_refused(payload: bytes) -> str:
    """Explain why `restored` has refused a payload. RESTORE itself only says what Redis says."""
    number = payload[0]
    if number in _READERS:
        return "the value is damaged or too large, or a node is too old to read it"
    what = f"type {number} of the RDB format"
    if number == MODULE_VALUE:
        with suppress(MalformedDumpError):
            what = f"module {module_name(Reader(payload, 1).length())}"
    return f"respkv cannot hold values of this type ({what})"


def why_incomplete(payload: bytes) -> str:
    """Explain what `restored` leaves out of a payload that it has accepted.

    Returns an empty string if that is nothing.
    """
    try:
        is_complete = not remembers_producers(Reader(payload))
    except MalformedDumpError:
        # `restored` does not read so far.
        is_complete = False
    reason = (
        "what XADD IDMP remembers of its producers, because respkv has no such option. Entries and groups have arrived"
    )
    return "" if is_complete else reason


# --- what follows each of Redis's types


def _strings(reader: Reader) -> list[bytes]:
    return [reader.string() for _ in range(reader.length())]


def _nodes(reader: Reader) -> list[bytes]:
    """Read a list that is divided into listpacks."""
    elements: list[bytes] = []
    for _ in range(reader.length()):
        elements += [reader.string()] if reader.length() == _PLAIN_NODE else reader.elements(listpack_elements)
    return elements


def _old_nodes(reader: Reader) -> list[bytes]:
    """Read a list that is divided into ziplists."""
    return [element for _ in range(reader.length()) for element in reader.elements(ziplist_elements)]


def _pairs(reader: Reader) -> list[bytes]:
    return [reader.string() for _ in range(2 * reader.length())]


def _expiring_pairs(reader: Reader) -> dict[bytes, bytes]:
    """Read the earliest expiry, and then each field behind its own: 0 for none, otherwise 1 more than the distance."""
    first_ms = int.from_bytes(reader.take(8), "little")
    fields = [(reader.length(), reader.string(), reader.string()) for _ in range(reader.length())]
    return _expiring_hash([(name, value, first_ms + later - 1 if later else None) for later, name, value in fields])


def _expiring_listpack(reader: Reader) -> dict[bytes, bytes]:
    """Read a listpack that has an expiry after each value, or 0."""
    reader.skip(8)  # The earliest expiry.
    words = reader.elements(listpack_elements)
    times = [int(word) or None for word in words[2::3]]
    return _expiring_hash(list(zip(words[::3], words[1::3], times, strict=True)))


def _expiring_pairs_of_valkey(reader: Reader) -> dict[bytes, bytes]:
    """Read a hash that has an expiry after each value, or -1."""
    fields: list[tuple[bytes, bytes, int | None]] = []
    for _ in range(reader.length()):
        name, value, at_ms = reader.string(), reader.string(), int.from_bytes(reader.take(8), "little", signed=True)
        fields.append((name, value, None if at_ms == -1 else at_ms))
    return _expiring_hash(fields)


def _expiring_hash(fields: list[tuple[bytes, bytes, int | None]]) -> dict[bytes, bytes]:
    """Valkey allows later times than Redis and respkv. They become the latest possible one."""
    expiries = {name: min(at_ms, DEADLINE_MS_MAX) for name, _, at_ms in fields if at_ms is not None}
    if min(expiries.values(), default=0) < 0:
        raise MalformedDumpError
    return with_expiries(_named([(name, value) for name, value, _ in fields]), expiries)


def _scores(reader: Reader) -> dict[bytes, bytes]:
    return _named([(reader.string(), _packed(reader.double())) for _ in range(reader.length())])


def _old_scores(reader: Reader) -> dict[bytes, bytes]:
    """Read a sorted set whose scores are texts."""
    return _named([(reader.string(), _packed(_score_in_text(reader))) for _ in range(reader.length())])


def _score_in_text(reader: Reader) -> float:
    size = reader.byte()
    return float(_TEXTS_OF_SCORES.get(size) or reader.take(size))


def _packed(score: float) -> bytes:
    if score != score:  # noqa: PLR0124 - NaN
        raise MalformedDumpError
    return pack_score(score)


def _named(pairs: list[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    """Return names and their values. No name may come twice."""
    elements = dict(pairs)
    if len(elements) != len(pairs):
        raise MalformedDumpError
    return elements


def _hash(words: list[bytes]) -> dict[bytes, bytes]:
    return _named(list(zip(words[::2], words[1::2], strict=True)))


def _set(members: list[bytes]) -> dict[bytes, bytes]:
    return _named([(member, b"") for member in members])


def _sorted_set(words: list[bytes]) -> dict[bytes, bytes]:
    return _named([(name, _packed(float(score))) for name, score in zip(words[::2], words[1::2], strict=True)])


_READERS: Final[dict[int, tuple[int, Callable[[Reader], Elements]]]] = {
    0: (STRING, lambda reader: [reader.string()]),
    1: (LIST, _strings),
    2: (SET, lambda reader: _set(_strings(reader))),
    3: (SORTED_SET, _old_scores),
    4: (HASH, lambda reader: _hash(_pairs(reader))),
    5: (SORTED_SET, _scores),
    9: (HASH, lambda reader: _hash(reader.elements(zipmap_elements))),
    10: (LIST, lambda reader: reader.elements(ziplist_elements)),
    11: (SET, lambda reader: _set(reader.elements(intset_elements))),
    12: (SORTED_SET, lambda reader: _sorted_set(reader.elements(ziplist_elements))),
    13: (HASH, lambda reader: _hash(reader.elements(ziplist_elements))),
    14: (LIST, _old_nodes),
    15: (STREAM, lambda reader: read_stream(reader, 1)),
    16: (HASH, lambda reader: _hash(reader.elements(listpack_elements))),
    17: (SORTED_SET, lambda reader: _sorted_set(reader.elements(listpack_elements))),
    18: (LIST, _nodes),
    19: (STREAM, lambda reader: read_stream(reader, 2)),
    20: (SET, lambda reader: _set(reader.elements(listpack_elements))),
    21: (STREAM, lambda reader: read_stream(reader, 3)),
    22: (HASH, _expiring_pairs_of_valkey),
    24: (HASH, _expiring_pairs),
    25: (HASH, _expiring_listpack),
    26: (STREAM, lambda reader: read_stream(reader, 4)),
    27: (STREAM, lambda reader: read_stream(reader, 5)),
}
"""By the numbers that Redis has given its types: the kind, and what reads the value."""
