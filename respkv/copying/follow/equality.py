"""Decides whether a key of the source and its copy are equal. Each server encodes its payloads differently.

Differences that only time causes are ignored: keys and elements about to expire, and when a consumer was last seen.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any, Final

from respkv.copying.follow.fingerprints import Fingerprint
from respkv.copying.redis_source import AnyItem, Item, LongItem
from respkv.datatypes.dumps import restored
from respkv.datatypes.json.texts import decode_stored
from respkv.datatypes.kinds.base import Kind, Pieces
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.rdb.encoding import FOOTER_BYTES
from respkv.datatypes.types.consumer_groups import CONSUMER, groups_of
from respkv.datatypes.types.entry_ids import FIRST_ID, ID_BYTES, LAST_ID
from respkv.datatypes.types.streams import GROUP, STATE, Stream
from respkv.errors import ClientError

EXPIRY_SLACK_MS: Final = 2000
"""A copy gets the remaining time of its key, so it expires later by as long as the copy took."""
ROUNDING_ULPS: Final = 4
"""RedisJSON does not parse a long decimal to the nearest double. It was measured to miss by up to two doubles."""


def is_stream(item: AnyItem) -> bool:
    if isinstance(item, LongItem):
        return item.kind is STREAM_KIND
    return isinstance(item, Item) and KINDS.by_reader.get(item.payload[0]) is STREAM_KIND


def are_expiries_equal(first: int | None, second: int | None, *, between_ms: int) -> bool:
    """Compare remaining times that were read `between_ms` apart. 0 is no expiry, and None a missing key."""
    if first == 0 or second == 0:
        return first == second
    return abs((first or 0) - (second or 0)) <= EXPIRY_SLACK_MS + between_ms


def are_payloads_equal(first: bytes, second: bytes, *, now_ms: int) -> bool:
    if first[:-FOOTER_BYTES] == second[:-FOOTER_BYTES]:
        return True
    try:
        return content_of(first, now_ms=now_ms) == content_of(second, now_ms=now_ms)
    except ClientError:
        return False


def is_rounded_document(original: bytes, copy: bytes) -> bool:
    """Return whether two payloads are JSON documents that differ at most in the last digits of decimals."""
    try:
        (kind, text), (other_kind, other_text) = restored(original), restored(copy)
    except ClientError:
        return False
    return kind is other_kind is DOCUMENT_KIND and _is_rounded(decode_stored(text), decode_stored(other_text))


def _is_rounded(original: Any, copy: Any) -> bool:
    if type(original) is not type(copy):
        return False
    if isinstance(original, float):
        return bool(abs(original - copy) <= ROUNDING_ULPS * math.ulp(original))
    if isinstance(original, dict):
        return list(original) == list(copy) and all(map(_is_rounded, original.values(), copy.values(), strict=True))
    if isinstance(original, list):
        return len(original) == len(copy) and all(map(_is_rounded, original, copy, strict=True))
    return bool(original == copy)


def are_cells_equal(
    kind: Kind[Any, Any], first: Iterable[tuple[bytes, ...]], second: Iterable[tuple[bytes, ...]]
) -> bool:
    """Compare the cells of two keys, in any order, by the sums of their hashes."""
    compared = _compared_of_stream if kind is STREAM_KIND else tuple
    return sum(map(hash, map(compared, first))) == sum(map(hash, map(compared, second)))


def _compared_of_stream(cell: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Return what `_content_of_stream` has of a cell. The state and the position of a group begin with a last ID."""
    name, value = cell
    if name == STATE or name.startswith(GROUP):
        return name, value[:ID_BYTES]
    return (name,) if name.startswith(STATE + CONSUMER) else cell


def content_of(payload: bytes, *, now_ms: int) -> object:
    """Return a form of the value that can be compared. None stands for one whose elements are all about to expire."""
    kind, value = restored(payload)
    if isinstance(value, Stream):
        return _content_of_stream(value)
    if kind.pieces is None:
        return kind.name, value
    return Elements(kind.pieces, kind.pieces.divide(value)).content(now_ms)


class Elements:
    """The elements of a collection. Only their fingerprint is kept, and of a list one hash."""

    def __init__(self, pieces: Pieces[Any], elements: Iterable[tuple[bytes, ...]]) -> None:
        self._scan = pieces.scan
        self._of_list = 0
        self._fingerprint = Fingerprint()
        for element in elements:
            if len(element) > 2:
                self._fingerprint.add(hash(element), int(element[2]))
            elif pieces.scan == b"LRANGE":
                self._of_list = hash((self._of_list, element))
            elif pieces.scan == b"ZSCAN":
                # As text again, because Python gives -1.0 and -2.0 the same hash. Adding 0 drops the sign of -0.
                self._fingerprint.add(hash((element[0], repr(float(element[1]) + 0))))
            else:
                self._fingerprint.add(hash(element))

    def content(self, now_ms: int) -> object:
        """Return what `content_of` would. `now_ms` has to be taken after both sides were read."""
        if self._scan == b"LRANGE":
            return self._scan, self._of_list
        count, total = self._fingerprint.of_lasting(after_ms=now_ms + EXPIRY_SLACK_MS)
        return (self._scan, count, total) if count else None


def _content_of_stream(stream: Stream) -> object:
    groups = {
        group.name: (
            group.position().last_id,
            sorted(consumer.name for consumer in group.consumers()),
            sorted(group.pending()),
        )
        for group in groups_of(stream)
    }
    return stream.entries(FIRST_ID, LAST_ID), stream.last_id(), groups
