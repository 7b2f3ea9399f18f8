"""Reads hashes and JSON documents: from the local store for an index, and on the key's leader for a reply. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.datatypes.kinds.hashes import HASH_KIND
from respkv.datatypes.packed_hashes import names_and_values
from respkv.datatypes.types.unexpired import Unexpired
from respkv.errors import ClientError
from respkv.storage.store import Store
from respkv.versions.records import FOREVER, HASH, has_timer, identity, is_collection_of, is_visible

Source = Any
"""A hash as a dictionary of bytes, or a JSON value."""
UNKNOWN: Final = b""
"""Replaces the identity of a hash with expiring fields, whose real identity does not show which fields are visible."""
_ALL: Final = b"*"


class Held:
    """A document in the store."""

    __slots__ = ("changes_at_ms", "size", "source")

    def __init__(self, source: Source, *, size: int, changes_at_ms: int = FOREVER) -> None:
        self.source = source
        self.size = size
        """The approximate size in bytes."""
        self.changes_at_ms = changes_at_ms
        """The earliest expiry among the fields that were read."""


def kind_for(*, is_json: bool) -> int:
    return DOCUMENT_KIND.code if is_json else HASH


def identity_of(record: bytes) -> bytes:
    """Return bytes that are equal for two copies of a document only if their contents are equal, or UNKNOWN."""
    return UNKNOWN if has_timer(record) else identity(record)


def _collection(store: Store, partition: int, key: bytes) -> Collection:
    """Return the collection of a key. A packed record stays packed in the store: an index reads it only once."""
    record = store.held(partition, key)
    return open_record(record, is_divisible=False) if store.is_packed(partition, record) else store.open(partition, key)


def read_json(store: Store, partition: int, key: bytes, *, now_ms: int) -> Held | None:
    """Return the JSON document of a key that is in memory and visible."""
    collection = _collection(store, partition, key)
    document = DOCUMENT_KIND.for_reading(collection, now_ms)
    if document is None:
        return None
    return Held(document.value(), size=max(collection.bytes, len(store.held(partition, key))))


def read_hash(store: Store, partition: int, key: bytes, *, names: Sequence[bytes], now_ms: int) -> Held | None:
    """Return the hash of a key that is in memory and visible. If `names` are given, other fields may be left out."""
    record = store.held(partition, key)
    words = names_and_values(record) if store.is_packed(partition, record) else None
    if words is not None:
        return Held(dict(zip(words[::2], words[1::2], strict=True)), size=len(record))
    fields = HASH_KIND.for_reading(_collection(store, partition, key), now_ms)
    if fields is None:
        return None
    found = {name: value for name in names or fields.cells if (value := fields.get(name)) is not None}
    held = Held(found, size=sum(map(len, found.values())))
    if isinstance(fields, Unexpired):
        held.changes_at_ms = min([fields.expire_at_ms(name) or FOREVER for name in found], default=FOREVER)
    return held


# --- The command DOCUMENT, which reads a hit of a query on its leader.


def asking_for(wanted: Sequence[bytes] | None, indexed: Sequence[bytes], *, is_json: bool) -> list[bytes]:
    """Return the arguments of DOCUMENT that follow the key and the expected identity.

    The answer has the `wanted` fields, or all fields if `wanted` is None. If the identity is not the expected one, the
    answer also has the `indexed` fields. A JSON document is sent whole, or not at all.
    """
    if wanted is None or (is_json and wanted):
        return [b"%d" % is_json, _ALL]
    return [b"%d" % is_json, b"%d" % len(wanted), *wanted, *(() if is_json else indexed)]


def wants_whole_hash(words: list[bytes]) -> bool:
    """Return whether DOCUMENT asks for all fields of a hash."""
    return words[3:] == [b"0", _ALL]


def answer_to(words: list[bytes], store: Store, *, now_ms: int) -> list[bytes]:
    """Run DOCUMENT. Returns the identity and the contents, or an empty list if the key holds no such document."""
    if len(words) < 5 or not (words[4] == _ALL or (words[4].isdigit() and len(words[4]) < 10)):
        raise ClientError("malformed request for a document")
    _, key, expected, is_json, wanted_count, *names = words
    partition = store.partition(key)
    record = store.held(partition, key)
    if not (is_collection_of(record, kind_for(is_json=is_json == b"1")) and is_visible(record, now_ms)):
        return []
    known = identity_of(record)
    if known and known == expected and wanted_count != _ALL:
        names = names[: int(wanted_count)]
        if not names:
            return [known]
    if is_json == b"1":
        document = DOCUMENT_KIND.for_reading(_collection(store, partition, key), now_ms)
        return [] if document is None else [known, document.text()]
    held = read_hash(store, partition, key, names=names, now_ms=now_ms)
    if held is None:
        return []
    fields = held.source
    chosen = dict.fromkeys(names) if names else fields
    return [known, *[word for name in chosen if name in fields for word in (name, fields[name])]]


def source_in(answer: list[bytes], *, is_json: bool) -> Source:
    """Return the document in an answer to DOCUMENT. JSON stays encoded, and is None if the answer lacks it."""
    if is_json:
        return answer[1] if len(answer) > 1 else None
    return dict(zip(answer[1::2], answer[2::2], strict=False))
