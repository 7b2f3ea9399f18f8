"""What the payloads of several types have in common. The class of each type has its own forms (see `kinds`). Pure."""

from __future__ import annotations

from respkv.datatypes.rdb.encoding import Reader, length
from respkv.errors import MalformedDumpError
from respkv.versions.records import FOREVER


class ExpiringElements(dict[bytes, bytes]):
    """The elements of a hash or a set, with the times at which some of them expire."""

    def __init__(self, values: dict[bytes, bytes], expiries: dict[bytes, int]) -> None:
        super().__init__(values)
        self.expiries = expiries
        """The expiry of each element that has one, in unix ms."""

    def left_at(self, now_ms: int) -> dict[bytes, bytes]:
        """Return the elements that have not expired."""
        values = {name: value for name, value in self.items() if self.expiries.get(name, FOREVER) > now_ms}
        return with_expiries(values, {name: at_ms for name, at_ms in self.expiries.items() if at_ms > now_ms})


def with_expiries(values: dict[bytes, bytes], expiries: dict[bytes, int]) -> dict[bytes, bytes]:
    return ExpiringElements(values, expiries) if expiries else values


def counted_head(number: int, count: int) -> bytes:
    """Return the start of a payload: the RDB type `number`, and a count."""
    return bytes((number,)) + length(count)


def counted_payload(number: int, elements: list[bytes]) -> bytes:
    """Return a payload without its footer: the RDB type `number`, a count, and the already packed elements."""
    return counted_head(number, len(elements)) + b"".join(elements)


def read_strings(reader: Reader) -> list[bytes]:
    return reader.strings(reader.length())


def named(pairs: list[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    """Return a dict of (name, value) pairs. Raises MalformedDumpError if a name is repeated."""
    elements = dict(pairs)
    if len(elements) != len(pairs):
        raise MalformedDumpError
    return elements


def paired(words: list[bytes]) -> dict[bytes, bytes]:
    """Like `named`, for a flat list of alternating names and values."""
    alternating = iter(words)
    elements = dict(zip(alternating, alternating, strict=True))
    if 2 * len(elements) != len(words):
        raise MalformedDumpError
    return elements
