"""A cut as a client sees it after a restore: its RDB file is read back, and read commands are answered from that."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import hiredis

from respkv.backup.cut import ConsistentCut, ShareRange, summary_of
from respkv.backup.export import entries_of
from respkv.datatypes.dumps import restored
from respkv.datatypes.rdb import files
from respkv.datatypes.rdb.values import ExpiringElements
from respkv.datatypes.types.entry_ids import FIRST_ID, LAST_ID, format_id
from respkv.datatypes.types.sorted_sets import unpack_score
from respkv.ids import NodeId
from respkv.resp.replies import blobs_in
from respkv.simulation.history import NEVER, Request

Place = tuple[int, bytes]
"""A database and a key."""


class Value(NamedTuple):
    """What DUMP and PEXPIRETIME tell of a key. Equal values compare equal, in whatever order elements were dumped."""

    kind: str
    elements: Any
    expire_at_ms: int
    """0 if the key never expires."""
    element_expiries: dict[bytes, int]


def value_in(payload: bytes, *, expire_at_ms: int) -> Value:
    kind, elements = restored(payload)
    if kind.name == "stream":
        # Keep the payload too, so that consumer groups are compared.
        elements = (
            [[format_id(each), blobs_in(fields)] for each, fields in elements.entries(FIRST_ID, LAST_ID)],
            payload,
        )
    return Value(kind.name, elements, expire_at_ms, elements.expiries if isinstance(elements, ExpiringElements) else {})


def cut_of(shares: Mapping[NodeId, bytes]) -> ConsistentCut:
    """Merge the files of some shares."""

    def read(pieces: Sequence[ShareRange]) -> list[bytes]:
        return [shares[node][offset : offset + size] for node, offset, size in pieces]

    return ConsistentCut(
        {node: summary_of(node, size=len(share), read=read) for node, share in shares.items()}, read=read
    )


class Snapshot:
    """The keys of a cut, and what is known about its time."""

    def __init__(self, cut: ConsistentCut, *, name: str, began: float, ended: float) -> None:
        """The moment lies after `began`, and no record in the cut was logged after `ended`."""
        self.cut = cut
        self.name = f"{name} without {[node[:8] for node in cut.missing]}" if cut.missing else name
        self.began = began
        self.ended = ended
        self.values: dict[Place, Value] = {}
        records: list[bytes] = []
        for entries in entries_of(cut):
            records += [files.packed_database(entries.database), *entries.records]
        for entry in files.File(b"".join(files.packed_file(records))).records():
            assert isinstance(entry, files.Entry), f"{self.name} has {entry}"
            assert (entry.database, entry.key) not in self.values, f"{self.name} has a key twice: {entry}"
            self.values[entry.database, entry.key] = value_in(entry.payload, expire_at_ms=entry.expire_at_ms)

    def __str__(self) -> str:
        return f"{self.name} [{self.began:.4f}, {self.ended:.4f}]"

    def read(self, words: list[bytes], *, database: int, prefix: bytes, is_fresh: bool) -> Request:
        """Return a request that stands for a read of the cut. Without `is_fresh`, the read may lack any write."""
        request = Request(-1, -4, 0, -1, words, self.began if is_fresh else -NEVER, prefix, cut=self.name)
        request.answer(self.reply_to(words, database=database), self.ended)
        return request

    def reply_to(self, words: Sequence[bytes], *, database: int) -> object:
        """Answer one of the commands with which the workloads read a whole key, or some of its fields."""
        name, key, *rest = words
        if name == b"MGET":
            replies = [self.reply_to([b"GET", each], database=database) for each in (key, *rest)]
            return [reply if isinstance(reply, bytes) else None for reply in replies]
        value = self.values.get((database, key))
        if name == b"PTTL":
            return -2 if value is None else value.expire_at_ms - self.cut.wall_ms if value.expire_at_ms else -1
        if value is not None and value.kind != _KINDS[name[:1]]:
            return hiredis.ReplyError("WRONGTYPE")
        return _reply_to(name, rest, value.elements if value else {})


_KINDS = {b"G": "string", b"H": "hash", b"S": "set", b"Z": "zset", b"L": "list", b"X": "stream"}
"""The type that a command reads, by its first letter."""


def _reply_to(name: bytes, arguments: list[bytes], elements: Any) -> object:
    reply: object
    match name:
        case b"GET":
            reply = elements[0] if elements else None
        case b"HKEYS" | b"SMEMBERS" | b"LRANGE":
            reply = list(elements)
        case b"HGETALL":
            reply = [word for pair in elements.items() for word in pair]
        case b"HGET":
            reply = elements.get(arguments[0])
        case b"SMISMEMBER":
            reply = [int(member in elements) for member in arguments]
        case b"HMGET":
            reply = [elements.get(field) for field in arguments]
        case b"ZSCORE":
            reply = b"%.17g" % unpack_score(elements[arguments[0]]) if arguments[0] in elements else None
        case b"ZRANGE":
            ranked = sorted((unpack_score(score), member) for member, score in elements.items())
            count = 1 + (b"WITHSCORES" in arguments)
            reply = [word for score, member in ranked for word in (member, b"%.17g" % score)[:count]]
        case _:
            assert name == b"XRANGE", name
            reply = elements[0] if elements else []
    return reply
