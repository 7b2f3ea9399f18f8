"""Apostrophes enclose a phrase in dialect 2, and are punctuation in dialect 1."""

from __future__ import annotations

import pytest

from respkv.errors import ClientError
from tests.support.search import Shards


def found(query, *options):
    shards = Shards("SCHEMA t TEXT")
    for key, text in ((b"a", b"the blue train"), (b"b", b"trains are blue"), (b"c", b"red trail")):
        shards.put(key, {b"t": text})
    return b"".join(sorted(shards.ask(b"FT.SEARCH", [query, b"NOCONTENT", *options])[1:]))


@pytest.mark.parametrize(
    ("query", "without", "in_1", "in_2"),
    [
        (b"(@t:'trains')", b"ab", b"ab", b"b"),
        (b"(@t:'trai*')", b"abc", b"abc", b""),
        (b"(-@t:'trains')", b"c", b"c", b"ac"),
        (b"(@t:'blue train')", b"a", b"ab", b"a"),
        (b"(@t:'trains the blue')", b"b", b"ab", b"b"),
        (b"(@t:'the')", b"a", b"a", b"a"),
        (b'(@t:"trains")', b"b", b"b", b"b"),
    ],
)
def test_words_between_apostrophes(query, without, in_1, in_2):
    assert [found(query), found(query, b"DIALECT", b"1"), found(query, b"DIALECT", b"2")] == [without, in_1, in_2]


def test_verbatim_turns_the_stem_off():
    assert found(b"'trains'", b"VERBATIM") == b"b"


def test_the_words_count_as_terms():
    with pytest.raises(ClientError, match="limited to 1024 terms"):
        found(b"'%b'" % (b"blue " * 2000), b"DIALECT", b"1")
