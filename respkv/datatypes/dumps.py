"""Values as DUMP returns them and RESTORE takes them: a type, the value, and the footer of `rdb.encoding`. Pure.

Redis has several types for each kind of collection, because it saves small ones in packed forms. respkv reads all of
them. It writes the oldest one that can hold the value, so that as many versions of Redis as possible read it.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from respkv.datatypes.kinds.base import Kind, Rereading
from respkv.datatypes.kinds.expirable import ExpirablePieces
from respkv.datatypes.kinds.strings import dump_string
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.rdb.dialects import DRAGONFLY_TYPES, LAST_SHARED_VERSION
from respkv.datatypes.rdb.encoding import Reader, opened, sealed, version_of
from respkv.datatypes.rdb.files import LongValue
from respkv.datatypes.rdb.layouts import MODULE_VALUE, module_name, remembers_producers
from respkv.errors import ClientError, MalformedDumpError
from respkv.pulse import PULSE
from respkv.resp.budget import Budget

DAMAGED: Final = "the value is damaged or too large, or a node is too old to read it"
WITHOUT_PRODUCERS: Final = (
    "what XADD IDMP remembers of its producers, because respkv has no such option. Entries and groups have arrived"
)

_MODULE_ID_BYTES: Final = 9
_DAMAGE: Final = (KeyError, IndexError, ValueError, struct.error)
"""The exceptions that decoding a damaged value can raise, besides MalformedDumpError."""


class Value(NamedTuple):
    """A decoded payload of DUMP."""

    kind: Kind[Any, Any]
    elements: Any
    """The decoded value, as `Kind.restore` takes it."""


def dumped_string(value: bytes) -> bytes:
    return sealed(dump_string(value))


def restored(payload: bytes, budget: Budget | None = None) -> Value:
    """Decode a payload of DUMP. Raises ClientError with Redis's message if it is damaged."""
    return restored_with_size(payload, budget)[0]


def restored_with_size(payload: bytes, budget: Budget | None = None) -> tuple[Value, int]:
    """Return the result of `restored`, and the approximate size of the payload without compression."""
    PULSE.announce_bytes(len(payload))
    body = opened(payload)
    reader = Reader(body, 1)
    reader.budget = budget or reader.budget
    try:
        number = _type_in(payload)
        kind = KINDS.by_reader[number]
        elements = kind.readers[number](reader)
    except _DAMAGE:
        raise MalformedDumpError from None
    if not elements:
        raise MalformedDumpError
    return Value(kind, elements), len(body) + reader.unpacked_bytes


class LongElements:
    """The result of `Kind.read_in_steps`. Each iteration reads the value again, and may raise ClientError."""

    def __init__(self, kind: Kind[Any, Any], value: LongValue) -> None:
        self.kind = kind
        self._value = value

    def __iter__(self) -> Iterator[tuple[bytes, ...]]:
        try:
            elements = self.kind.read_in_steps(self._value.number, self._value.reader()) or ()
            yield from _with_expiries(self.kind, elements, self._value.expiries) if self._value.expiries else elements
        except _DAMAGE:
            raise MalformedDumpError from None


def long_elements(value: LongValue) -> LongElements | None:
    """Return the elements of a value in a file, or None if only `restored` can read or refuse it."""
    start = bytes((value.number,)) + value.reader().take(min(value.size_bytes, _MODULE_ID_BYTES))
    kind = KINDS.by_reader.get(_type_in(sealed(start)))
    with suppress(ClientError, *_DAMAGE):
        if kind is not None and kind.read_in_steps(value.number, value.reader()) is not None:
            return LongElements(kind, value)
    return None


def whole_payload(value: LongValue) -> bytes:
    """Load a value from its file, with the expiries of its elements. A damaged one is returned as it is."""
    payload = value.payload()
    if not value.expiries:
        return payload
    try:
        kind, elements = restored(payload)
    except ClientError:
        return payload
    assert kind.pieces is not None
    return sealed(kind.pieces.dump(_with_expiries(kind, kind.pieces.divide(elements), value.expiries)) or b"")


def _with_expiries(
    kind: Kind[Any, Any], elements: Iterable[tuple[bytes, ...]], expiries: Mapping[bytes, int]
) -> Iterator[tuple[bytes, ...]]:
    """Give expiries to some elements of a hash or a set."""
    assert isinstance(kind.pieces, ExpirablePieces)
    for name, *value in elements:
        yield kind.pieces.payloads.as_piece(name, value[0] if value else b"", expiries.get(name))


def _type_in(payload: bytes) -> int | str:
    """Return the key of `Kind.readers` for a payload: the number of its type, or a name."""
    if payload[0] in DRAGONFLY_TYPES and version_of(payload) <= LAST_SHARED_VERSION:
        return DRAGONFLY_TYPES[payload[0]]
    if payload[0] == MODULE_VALUE:
        with suppress(MalformedDumpError):
            return module_name(Reader(payload, 1).length())
    return payload[0]


def rereading_for(payload: bytes) -> Rereading | None:
    """Return how to ask a server for a value again, if respkv has its type but cannot read this version of it."""
    kind = KINDS.by_reader.get(_type_in(payload))
    return None if kind is None else kind.rereading_for(payload)


def why_refused(payload: bytes) -> str:
    """Explain why `restored` has refused a payload. RESTORE itself only says what Redis says."""
    number = _type_in(payload)
    if rereading_for(payload) is not None:
        return f"respkv cannot read this version of module {number}. `respkv import` copies it from a running server"
    if number in KINDS.by_reader:
        return DAMAGED
    what = f"module {number}" if isinstance(number, str) else f"type {number} of the RDB format"
    return f"respkv cannot hold values of this type ({what})"


def why_incomplete(value: bytes | LongValue) -> str:
    """Explain what `restored` leaves out of a payload that it has accepted.

    Returns an empty string if nothing is left out.
    """
    number, reader = (value[0], Reader(value, 1)) if isinstance(value, bytes) else (value.number, value.reader())
    try:
        is_complete = not remembers_producers(number, reader)
    except MalformedDumpError:
        # The damage is in a trailing part of the payload, which `restored` does not read.
        is_complete = False
    return "" if is_complete else WITHOUT_PRODUCERS
