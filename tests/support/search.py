"""Asks the indexes of `respkv.search` as a cluster would, without one."""

from __future__ import annotations

import shlex
import struct

import hiredis
import msgspec

from respkv.datatypes.json.texts import encode
from respkv.search import replies
from respkv.search.aggregation import join_documents, join_partials
from respkv.search.definitions import parse_definition
from respkv.search.effort import finish
from respkv.search.index import Index
from respkv.search.requests import parse_aggregate, parse_search
from respkv.search.results import Found, Partial, merge

PARTITIONS = 6


def words_in(text):
    return [word.encode() for word in shlex.split(text)]


def text_of(reply):
    return (
        f"[{' '.join(map(text_of, reply))}]"
        if isinstance(reply, list)
        else (reply.decode() if isinstance(reply, bytes) else str(reply))
    )


def vector(*numbers):
    return struct.pack(f"<{len(numbers)}f", *numbers)


def carried(value, kind):
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=kind)


def parsed(reply):
    reader = hiredis.Reader()
    reader.feed(reply)
    value = reader.gets()
    assert not reader.has_data()
    return value


def _rows_reply(joining, *, is_resp3):
    (total, rows), reply = finish(joining), replies.RowsReply(is_resp3=is_resp3)
    finish(reply.add(rows))
    return finish(reply.whole(total))


class Shards:
    """Each index holds its own partitions and those of the next one, and is asked for its own."""

    def __init__(self, words, count=1):
        self.definition = parse_definition(b"i", words_in(words) if isinstance(words, str) else words)
        self.indexes = [Index(self.definition) for _ in range(count)]
        self.shares = [frozenset(range(place, PARTITIONS, count)) for place in range(count)]
        self.documents = {}
        self.now_ms = 1000

    def put(self, key, document, expires_ms=0):
        self.documents[key], partition = document, sum(key) % PARTITIONS
        for place in {partition % len(self.indexes), (partition - 1) % len(self.indexes)}:
            self.indexes[place].put(key, document, partition=partition, identity=b"1", expires_ms=expires_ms)

    def remove(self, key):
        self.documents.pop(key, None)
        for index in self.indexes:
            index.remove(key)

    def ask(self, command, words, **options):
        return parsed(self.reply(command, words, **options))

    def reply(self, command, words, *, is_resp3=False, run=lambda works: list(map(finish, works))):
        """`run` gets the generators of all indexes, and returns their results."""
        words, documents = words_in(words) if isinstance(words, str) else words, dict(self.documents)
        asked = list(zip(self.indexes, self.shares, strict=True))
        request = parse_aggregate(self.definition, words) if command == b"FT.AGGREGATE" else None
        if request and not request.needs_documents:
            partials = run([index.reduce(request, partitions=share, now_ms=self.now_ms) for index, share in asked])
            return _rows_reply(join_partials(request, [carried(each, Partial) for each in partials]), is_resp3=is_resp3)
        search = request.search if request else parse_search(self.definition, words)
        works = [index.find(search, partitions=share, now_ms=self.now_ms, count=search.reach) for index, share in asked]
        found = merge(search, [carried(each, Found) for each in run(works)])
        sent = encode if self.definition.is_json else dict
        page = [
            (hit, hit.key, sent(documents[hit.key]) if search.needs_documents else None)
            for hit in found.hits[search.offset : search.reach]
        ]
        if request:
            return _rows_reply(join_documents(request, found.total, page), is_resp3=is_resp3)
        return finish(replies.search_reply(search, found.total, page, is_resp3))
