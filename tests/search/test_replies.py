"""Replies to particular queries. They are those of Redis, unless a test says otherwise."""

from __future__ import annotations

import math
import struct

import pytest

from respkv.search.info import info_reply
from tests.support.search import Shards, parsed, text_of, vector, words_in

HASHES = (
    "SCHEMA t TEXT u TEXT NOSTEM SORTABLE g TAG n NUMERIC SORTABLE "
    "v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE"
)
DOCUMENTS = "ON JSON SCHEMA $.t AS t TEXT $.g[*] AS g TAG $.b AS b TAG $.n AS n NUMERIC"


PARAMETERS = [b"PARAMS", b"6", b"p", b"dog", b"one", b"1", b"v", vector(1, 0.2)]


@pytest.fixture(scope="module")
def hashes():
    shards = Shards(HASHES, 2)
    shards.put(b"a", {b"t": b"running dogs", b"u": b"Alpha one", b"g": b"A, b", b"n": b"1", b"v": vector(1, 0)})
    shards.put(b"b", {b"t": b"the cats of hello-world it's a_b", b"u": b"beta", b"g": b"b,Tel Aviv", b"n": b"2.5"})
    shards.put(b"c", {b"t": b"dog runs fast", b"u": b"Gamma", b"g": b"c++", b"n": b"30", b"v": vector(0, 1)})
    shards.put(b"d", {b"t": b"dog", b"n": b"x"})
    return shards


@pytest.fixture(scope="module")
def documents():
    shards = Shards(DOCUMENTS)
    shards.put(b"a", {"t": "cats", "g": ["x", "y,z"], "b": True, "n": 2.5, "o": {"a": [1, None]}, "z": None})
    return shards


MATCHES = {
    "": "", "run": "ac", '"running"': "a", "*ogs": "a", "*unn*": "a", "hello-world": "", "hello world": "b",
    '"hello world"': "b", '"cats hello"': "b", '"world hello"': "", "it's": "b", "a_b": "b", "the": "b",
    "the dog": "ac",
    "@t:dog @u:gamma": "c", "@t|u:(dog|beta)": "abc", "dog -fast|cats": "ab", "dog ~fast": "ac", "@t:$p": "ac",
    r"@g:{ b | c\+\+ }": "abc", "@g:{Tel Aviv}": "b", "@g:{tel*}": "b", '@g:{"c++"}': "c", "@n:[(1 (30]": "b",
    "@n:[1,3]": "ab", "@n:[$one]": "a", "@n>1": "bc", "@n!=1": "bc", "@n:[3 1]": "", "*=>[KNN 0 @v $v]": "",
    "(dog | cats) AND @g:{a}": "a", "@g:{b}=>[KNN $one @v $v]": "a", "@v:[VECTOR_RANGE 0.2 $v]": "a",
}  # fmt: skip


def test_forms_of_queries(hashes):
    found = {
        query: b"".join(hashes.ask(b"FT.SEARCH", [query.encode(), *words_in("NOCONTENT SORTBY n"), *PARAMETERS])[1:])
        for query in MATCHES
    }
    assert {query: keys.decode() for query, keys in found.items()} == MATCHES


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("cats", "[1 b [t the cats of hello-world it's a_b u beta g b,Tel Aviv n 2.5]]"),
        ("cats RETURN 0", "[1 b]"),
        ("cats RETURN 5 nope __key n AS m", "[1 b [__key b m 2.5]]"),
        ("* SORTBY u DESC RETURN 1 u LIMIT 1 2", "[3 b [u beta] a [u Alpha one]]"),
        ("* LIMIT 0 0", "[3]"),
        ("run VERBATIM", "[0]"),
        ("* FILTER n (1 3 NOCONTENT", "[1 b]"),
        ("'*=>[KNN 1 @v $v]' RETURN 2 n __v_score", "[1 a [__v_score 0.0194193124771 n 1]]"),
        ("'@v:[VECTOR_RANGE 0.2 $v]=>{$YIELD_DISTANCE_AS: d}' RETURN 1 d", "[1 a [d 0.0194193124771]]"),
    ],
)
def test_options_of_a_search(hashes, words, expected):
    assert text_of(hashes.ask(b"FT.SEARCH", words_in(words) + PARAMETERS)) == expected


@pytest.mark.parametrize(
    ("command", "words", "expected"),
    [
        (b"FT.SEARCH", "cats", '[1 a [$ {"t":"cats","g":["x","y,z"],"b":true,"n":2.5,"o":{"a":[1,null]},"z":null}]]'),
        (
            b"FT.SEARCH",
            "@g:{y,z} RETURN 7 t g b n $.o $.z o",
            '[1 a [t cats g x b 1 n 2.5 $.o {"a":[1,null]} $.z None]]',
        ),
        (b"FT.SEARCH", "@b:{true} RETURN 3 $.g AS all", '[1 a [all ["x","y,z"]]]'),
        (b"FT.AGGREGATE", "* LOAD 3 @b @n $.o", '[1 [b 1 n 2.5 $.o {"a":[1,null]}]]'),
    ],
)
def test_values_of_json(documents, command, words, expected):
    assert text_of(documents.ask(command, words)) == expected


def test_a_whole_document_is_not_decoded(documents, monkeypatch):
    monkeypatch.delattr("respkv.search.documents.decode_stored")
    replies = [documents.ask(b"FT.SEARCH", words) for words in ("*", "* RETURN 1 $")]
    assert replies[0][2] == replies[1][2] == documents.ask(b"FT.AGGREGATE", "* LOAD *")[1]


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (
            "* GROUPBY 0 REDUCE SUM 1 @n REDUCE QUANTILE 2 @n 0.5 AS q REDUCE STDDEV 1 n AS s",
            "[1 [__generated_aliassumn 33.5 q 2.5 s 16.3273798674]]",
        ),
        ("* GROUPBY 0 REDUCE TOLIST 1 n AS l REDUCE FIRST_VALUE 4 g BY n DESC AS f", "[1 [l [1 2.5 30] f c++]]"),
        ("* SORTBY 2 @n DESC LIMIT 1 1", "[3 [n 2.5]]"),
        ("* APPLY split(@g) AS p GROUPBY 1 @p REDUCE COUNT 0 AS c SORTBY 2 @c DESC MAX 1", "[4 [p b c 2]]"),
        ("cats APPLY @n/3 AS q APPLY 1-2-3+2*3%4 AS e", "[1 [n 2.5 q 0.833333333333 e -2]]"),
        ("cats APPLY \"format('%s!', upper(substr(@u, 1, 2)))\" AS w", "[1 [u beta w ET!]]"),
        ("cats APPLY timefmt(day(90000)) AS d", "[1 [d 1970-01-02T00:00:00Z]]"),
        ("* FILTER \"(@u == 'beta' && @n <= 3) || @n > 99\"", "[1 [u beta n 2.5]]"),
        ("zzz GROUPBY 0 REDUCE COUNT 0", "[0]"),
    ],
)
def test_steps_of_an_aggregation(hashes, words, expected):
    assert text_of(hashes.ask(b"FT.AGGREGATE", words)) == expected


def test_resp3(hashes):
    head, tail = b"%5 +attributes *0 +total_results :1 +format +STRING +results *1 ", b"+values *0 +warning *0 "
    for command, words, hit in (
        (b"FT.SEARCH", "cats NOCONTENT", b"%2 +id $1 b "),
        (b"FT.SEARCH", "cats RETURN 1 n", b"%3 +id $1 b +extra_attributes %1 $1 n $3 2.5 "),
        (b"FT.AGGREGATE", "cats LOAD 1 n", b"%2 +extra_attributes %1 $1 n $3 2.5 "),
    ):
        assert hashes.reply(command, words, is_resp3=True).replace(b"\r\n", b" ") == head + hit + tail


def test_info_shows_the_schema_and_the_failures():
    shards = Shards(HASHES)
    shards.put(b"good", {b"t": b"x"})
    shards.put(b"bad", {b"v": b"short"})
    statistics = shards.indexes[0].statistics(shards.shares[0], 0)
    assert text_of(parsed(info_reply(shards.definition, statistics, 1, False))).startswith(
        "[index_name i index_options [] index_definition [key_type HASH prefixes [] default_score 1 indexes_all false] "
        "attributes ["
        "[identifier t attribute t type TEXT WEIGHT 1] [identifier u attribute u type TEXT WEIGHT 1 SORTABLE NOSTEM] "
        "[identifier g attribute g type TAG SEPARATOR ,] [identifier n attribute n type NUMERIC SORTABLE UNF] "
        "[identifier v attribute v type VECTOR algorithm FLAT data_type FLOAT32 dim 2 distance_metric COSINE]] "
        "num_docs 1 "
    )
    info = parsed(info_reply(shards.definition, statistics, 0.5, True))
    assert (info[b"indexing"], info[b"hash_indexing_failures"]) == (1, 1)
    assert info[b"attributes"][3][b"flags"] == [b"SORTABLE", b"UNF"]
    assert info[b"Index Errors"][b"last indexing error key"] == b"bad"


def test_scores_follow_the_formula_of_bm25():
    shards = Shards("SCHEMA t TEXT WEIGHT 2")
    for key, text in ((b"a", b"dog cat bird fish"), (b"b", b"dogs dog"), (b"c", b"cat cat cat")):
        shards.put(key, {b"t": text})
    rarity = math.log(1 + 1.5 / 2.5)
    _, first, high, second, low = shards.ask(b"FT.SEARCH", "dog WITHSCORES NOCONTENT")
    assert (first, float(high)) == (b"b", pytest.approx(rarity * 4 * 2.2 / (4 + 1.2 * (0.25 + 0.75 * 2 / 3))))
    assert (second, float(low)) == (b"a", pytest.approx(rarity * 2 * 2.2 / (2 + 1.2 * (0.25 + 0.75 * 4 / 3))))


@pytest.mark.parametrize(("kind", "code"), [("FLOAT16", "e"), ("FLOAT32", "f"), ("FLOAT64", "d"), ("INT8", "b")])
def test_a_zero_vector_is_the_farthest(kind, code):
    shards = Shards(f"SCHEMA v VECTOR HNSW 6 TYPE {kind} DIM 2 DISTANCE_METRIC COSINE", 2)
    for key, numbers in ((b"a", (0, 0)), (b"b", (-2, 0)), (b"c", (0, 4))):
        shards.put(key, {b"v": struct.pack(f"<2{code}", *numbers)})
    words = [*words_in("'*=>[KNN 3 @v $v AS d]' RETURN 1 d PARAMS 2 v"), struct.pack(f"<2{code}", 1, 0)]
    assert text_of(shards.ask(b"FT.SEARCH", words)) == "[3 c [d 1] b [d 2] a [d nan]]"
