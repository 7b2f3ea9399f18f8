"""Definitions of indexes are rebuilt from FT.INFO. The replies were recorded from RediSearch 2.10.5, and shortened."""

from __future__ import annotations

import pytest

from respkv.copying.index_words import are_equivalent, words_in
from respkv.datatypes.rdb.files import Index
from respkv.errors import ClientError
from respkv.search.approximation import words_to_recreate
from respkv.search.definitions import parse_definition
from tests.support.harness import World

TAG = "identifier g attribute g type TAG SEPARATOR ; CASESENSITIVE SORTABLE UNF"


def split(text):
    return [int(word[1:]) if word[0] == ":" else word.encode() for word in text.split()]


def info(*attributes, options="", definition=""):
    index = [*split("key_type HASH prefixes"), [b"a:", b"b:"], *split(f"default_score 0.5 {definition}")]
    fields = [split(each) for each in attributes]
    return [b"index_options", split(options), b"index_definition", index, b"attributes", fields, b"num_docs", 0]


def test_the_words_are_those_that_made_the_index():
    reply = info(
        "identifier t attribute tt type TEXT WEIGHT 2.5 SORTABLE UNF NOSTEM WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING",
        TAG,
        "identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT32 dim :4 distance_metric COSINE M :20 "
        "ef_construction :200 INDEXMISSING",
        options="NOHL",
    )
    words = words_in([*reply, b"stopwords_list", []], prefix=b"p:")
    assert b" ".join(words).decode() == (
        "ON HASH PREFIX 2 p:a: p:b: SCORE 0.5 NOHL STOPWORDS 0 SCHEMA "
        "t AS tt TEXT WEIGHT 2.5 NOSTEM WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING SORTABLE UNF "
        "g TAG SEPARATOR ; CASESENSITIVE SORTABLE UNF "
        "v VECTOR HNSW 10 TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE M 20 EF_CONSTRUCTION 200 INDEXMISSING"
    )
    assert len(parse_definition(b"i", words).fields) == 3


@pytest.mark.parametrize(
    ("reply", "named"),
    [
        (info(TAG, definition="filter 1==1"), "FILTER"),
        (info(TAG, definition="default_language chinese"), "chinese"),
        (info(TAG, definition="score_field sc"), "SCORE_FIELD"),
        (info(TAG, options="NOFIELDS"), "NOFIELDS"),
        (info("identifier sh attribute sh type GEOSHAPE coord_system FLAT"), "GEOSHAPE"),
        (info("identifier v attribute v type VECTOR"), "does not tell its algorithm"),
        (info("identifier"), "unknown form"),
        (b"OK", "does not tell"),
        ([1], "unknown form"),
    ],
)
def test_what_respkv_lacks_is_named(reply, named):
    with pytest.raises((ClientError, ValueError), match=named):
        parse_definition(b"i", words_in(reply))


def of_valkey(*attributes, **more):
    """Return a reply in the form that the manual of valkey-search describes."""
    index = [*split("key_type HASH prefixes"), [], *split("default_score 1 score_field"), b""]
    fields = [
        [*split(f"identifier f{at} attribute f{at} user_indexed_memory :0"), *each]
        for at, each in enumerate(attributes)
    ]
    rest = [word for name, value in more.items() for word in (name.encode(), value)]
    return [b"index_name", b"i", b"index_definition", index, b"attributes", fields, *rest]


def test_the_reply_of_valkey_keeps_its_meaning():
    """Each flag counted as set, although it was followed by 0."""
    space = split("capacity :1024 dimensions :2 distance_metric COSINE size 0 data_type FLOAT32 algorithm")
    reply = of_valkey(
        split("type TAG SEPARATOR , CASESENSITIVE 0 size 1 SORTABLE 0 UNF 0"),
        split("type TAG SEPARATOR 0 CASESENSITIVE 1 size 1 SORTABLE 1 UNF 0"),
        split("type TEXT WITH_SUFFIX_TRIE 0 NO_STEM 1 WEIGHT 1"),
        split("type TEXT WITH_SUFFIX_TRIE 1 NO_STEM 0"),
        split("type NUMERIC size 1"),
        [*split("type VECTOR index"), [*space, split("name HNSW m :16 ef_construction :200 ef_runtime :10")]],
        [*split("type VECTOR index"), [*space, split("name FLAT block_size :1024")]],
        punctuation=b",.<>{}[]\"':;!@#$%^&*()-+=~/\\|?",
        stop_words=[b"tea"],
        with_offsets=b"1",
        min_stem_size=4,
        language=b"english",
    )
    words = words_in(reply)
    assert b" ".join(words).decode() == (
        "ON HASH PREFIX 1  STOPWORDS 1 tea SCHEMA f0 TAG SEPARATOR , f1 TAG SEPARATOR 0 CASESENSITIVE SORTABLE "
        "f2 TEXT WEIGHT 1 NOSTEM f3 TEXT WITHSUFFIXTRIE f4 NUMERIC "
        "f5 VECTOR HNSW 12 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE M 16 EF_CONSTRUCTION 200 EF_RUNTIME 10 "
        "f6 VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE"
    )
    assert len(parse_definition(b"i", words).fields) == 7


@pytest.mark.parametrize(
    ("option", "named"),
    [
        ({"punctuation": b",."}, "PUNCTUATION"),
        ({"min_stem_size": 6}, "MINSTEMSIZE"),
        ({"language": b"chinese"}, "chinese"),
    ],
)
def test_options_of_valkey_that_respkv_lacks_are_named(option, named):
    with pytest.raises((ClientError, ValueError), match=named):
        parse_definition(b"i", words_in(of_valkey(split("type TEXT"), **option)))


def test_the_reply_of_respkv_gives_the_same_index_and_no_other():
    client, indexes = World().connect(), []
    for number, text in enumerate(
        [
            "SCHEMA a TAG",
            "SCHEMA a TAG SEPARATOR |",
            "SCHEMA a AS b TAG",
            "PREFIX 2 x y SCHEMA a TAG",
            "STOPWORDS 1 Tea SCORE 0.25 SCHEMA a TEXT WEIGHT 0.1 NOSTEM n NUMERIC SORTABLE NOINDEX",
            "ON JSON SCHEMA $.a[*] AS a TAG INDEXEMPTY",
            "SCHEMA v VECTOR HNSW 6 TYPE FLOAT16 DIM 3 DISTANCE_METRIC IP",
            "SCHEMA v VECTOR HNSW 6 TYPE FLOAT16 DIM 4 DISTANCE_METRIC IP",
            "APPROXIMATEVECTORS SCHEMA v VECTOR HNSW 6 TYPE FLOAT16 DIM 4 DISTANCE_METRIC IP",
            "APPROXIMATEVECTORS SCHEMA v VECTOR SVS-VAMANA 8 TYPE FLOAT16 DIM 4 DISTANCE_METRIC IP COMPRESSION LVQ8",
        ]
    ):
        assert client("FT.CREATE", number, *words_to_recreate(b"i", split(text))) == b"OK"
        indexes.append((Index(b"i", tuple(split(text)), 0), Index(b"i", words_in(client("FT.INFO", number)), 0)))
    for original, own in indexes:
        assert [rebuilt for _, rebuilt in indexes if are_equivalent(original, rebuilt)] == [own]
