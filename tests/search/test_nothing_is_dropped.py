"""Each part of a query has its effect or is refused, and each part of a document can be found."""

from __future__ import annotations

import math
import struct

import pytest

from respkv.errors import ClientError
from respkv.search import segments, selection
from respkv.search.requests import parse_aggregate, parse_search
from respkv.search.results import UPGRADED_ONLY, Upgrade
from tests.support.search import Shards, text_of, vector, words_in

STAFF = "SCHEMA name TEXT dept TEXT city TAG SORTABLE pay NUMERIC SORTABLE mail TAG"
PARAMETERS = r"PARAMS 6 it IT mail 'jb\@example\.com' path 'x\.y\z'"


@pytest.fixture(scope="module")
def staff():
    shards = Shards(STAFF, 2)
    for key, line in {
        b"a": "name 'James Brown' dept IT city Oslo pay 10 mail jb@example.com",
        b"b": r"name 'James Dean' dept Brown city oslo pay 20 mail 'x\.y\z'",
        b"c": "name 'To be, or not' dept Sales city Oslo pay 30",
        b"d": "name 'Two cafés' dept 'Sales and IT' city bern pay 40",
    }.items():
        words = words_in(line)
        shards.put(key, dict(zip(words[::2], words[1::2], strict=True)))
    return shards


def keys_of(shards, query, options=""):
    reply = shards.ask(b"FT.SEARCH", [query.encode(), *words_in(f"NOCONTENT SORTBY pay {options} {PARAMETERS}")])
    return b"".join(reply[1:]).decode()


@pytest.mark.parametrize(
    ("query", "options", "expected"),
    [
        ('@city:{oslo} @dept:("IT")', "", "a"),
        ("@city:{oslo} @dept:IT", "", "a"),
        ("@city:{oslo} @dept:$it", "", "a"),
        ("@city:{oslo} $it", "", "a"),
        ('@city:{oslo} -@dept:"IT"', "", "bc"),
        ("@dept:(-it)", "", "bc"),
        ("@dept:(it and)", "", "d"),
        ('@dept:"IT" | dean', "", "abd"),
        ('@city:{oslo} "to be or not"', "", "c"),
        ('@city:{oslo} "be to"', "", ""),
        ('@city:{oslo} @dept:"++"', "", ""),
        ("the james", "", "ab"),
        ("@name:(the james)", "", "ab"),
        ("@dept:it the james", "", "a"),
        ('"sales it"', "", "cd"),
        ('"sales and it"', "NOSTOPWORDS", "d"),
        ("sales -it", "NOSTOPWORDS", "c"),
        ("@name|dept:brown", "INFIELDS 1 dept", "b"),
        ("@name:brown", "INFIELDS 1 dept", ""),
        ("@mail:{$mail}", "", "a"),
        ("@mail:{$path}", "", "b"),
        ("café", "", "d"),
        ("café", "VERBATIM", ""),
    ],
)
def test_each_filter_has_its_effect(staff, query, options, expected):
    assert keys_of(staff, query, options) == expected


@pytest.mark.parametrize(
    ("query", "expected", "is_looked_up"),
    [
        ("@dept:(IT -support)", "a", True),
        ("@dept:(IT ~support)", "ac", True),
        ("@dept:(-IT -HR)", "", True),
        ("@dept:(support -IT)", "", True),
        ("@city:{oslo} -IT", "b", True),
        ("@city:{oslo}-IT", "b", True),
        ("@city:{oslo} IT", "ac", True),
        ("@city:{bern} | IT", "ac", True),
        ("IT", "ac", True),
        ("IT | the", "ac", True),
        ("IT=>{$weight: 2} -support", "a", True),
        ("IT (HR | @city:{oslo})", "ac", True),
        ("HR | IT -support", "ab", True),
        ("HR | -IT", "b", True),
        ("HR @dept:(IT | the)", "", True),
        ("the support", "c", False),
        ("the supp* -HR", "c", False),
        ("(the | a) (HR | support)", "bc", False),
        ("HR ~the", "b", False),
        ("-(the HR)", "ac", False),
        ("@dept:(IT | HR)", "b", False),
        ("~@dept:(is | it | HR)", "abc", False),
        ("support-it", "c", False),
        ("(~@dept:(the | HR) AND @city:{oslo})", "abc", False),
    ],
)
def test_a_bare_stop_word_is_skipped_only_beside_other_words(query, expected, is_looked_up):
    shards = Shards(STAFF)
    for key, dept in {b"a": b"IT", b"b": b"HR", b"c": b"IT support"}.items():
        shards.put(key, {b"dept": dept, b"city": b"oslo"})
    assert keys_of(shards, query) == expected
    upgrade = parse_search(shards.definition, [query.encode()]).query.upgrade
    assert upgrade is (Upgrade.REQUIRED if is_looked_up else Upgrade.NEEDLESS)


def test_stop_words_are_found_across_the_pieces_of_a_long_text(monkeypatch):
    monkeypatch.setattr(selection, "_TEXT_PIECE_BYTES", 1)
    shards = Shards(STAFF)
    shards.put(b"a", {b"name": b"so \xff\xfe to be or not"})
    shards.put(b"b", {b"name": b"to be so or not"})
    assert keys_of(shards, '"to be or not"') == "a"


@pytest.mark.parametrize(
    "query",
    [
        "@name:(james brown)",
        "(@name:james) brown",
        "@name:james @city:{oslo} -dean -two",
        "(-@mail:{$mail}) @pay:[10 20]",
        "james dean | two",
        "@name:dean | @dept:sales",
        "(@city:{bern}) | (@name:james @pay:[10 10])",
    ],
)
def test_dialect_1_is_accepted_where_it_means_the_same(staff, query):
    assert keys_of(staff, query, "DIALECT 1") == keys_of(staff, query, "DIALECT 2") != ""


def test_two_returns_add_up(staff):
    assert text_of(staff.ask(b"FT.SEARCH", "dean RETURN 1 pay RETURN 1 city")) == "[1 b [pay 20 city oslo]]"


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("LOAD 1 pay LIMIT 0 2 SORTBY 2 @pay DESC", "[4 [pay 40] [pay 30]]"),
        ("LOAD 2 pay other LIMIT 1 2 SORTBY 2 @pay DESC", "[4 [pay 30] [pay 20]]"),
        ("LIMIT 0 1 APPLY -@pay AS debt SORTBY 1 @debt", "[4 [pay 40 debt -40]]"),
        ("SORTBY 1 @pay MAX 2 APPLY 1 AS one LIMIT 1 5", "[2 [pay 20 one 1]]"),
        ("SORTBY 1 @pay FILTER @pay>15 LIMIT 0 2", "[3 [pay 20] [pay 30]]"),
        ("SORTBY 1 @pay APPLY -@pay AS pay FILTER @pay<-15 LIMIT 0 2", "[3 [pay -20] [pay -30]]"),
        ("GROUPBY 1 @city REDUCE COUNT 0 AS n", "[2 [city bern n 1] [city oslo n 3]]"),
        ("GROUPBY 0 REDUCE COUNT_DISTINCT 1 @city AS n", "[1 [n 2]]"),
        ("LOAD 1 @city GROUPBY 1 @city", "[3 [city Oslo] [city bern] [city oslo]]"),
        ("APPLY upper(@city) AS city GROUPBY 1 @city", "[2 [city BERN] [city OSLO]]"),
        ("SORTBY 1 @city MAX 3", "[4 [city bern] [city Oslo] [city oslo]]"),
    ],
)
def test_each_step_has_its_effect(staff, steps, expected):
    assert text_of(staff.ask(b"FT.AGGREGATE", f"* {steps}")) == expected


def test_a_limit_behind_an_apply_reaches_beyond_the_ten_rows_of_a_sort():
    shards = Shards(STAFF, 2)
    for number in range(20):
        shards.put(b"%d" % number, {b"pay": b"%d" % number})
    reply = shards.ask(b"FT.AGGREGATE", "* SORTBY 1 @pay APPLY 1 AS one LIMIT 15 2")
    assert text_of(reply) == "[20 [pay 15 one 1] [pay 16 one 1]]"


@pytest.mark.parametrize("more", ["", "LOAD 1 $.other"], ids=["from the index", "from the document"])
def test_load_keeps_all_values_of_an_array(more):
    shards = Shards("ON JSON SCHEMA $.g AS g TAG $.n AS n NUMERIC $.g[*] AS each TAG")
    shards.put(b"a", {"g": ["red", 'b"é', True], "n": [2, 0.5]})
    reply = shards.ask(b"FT.AGGREGATE", f"* LOAD 3 @g @n @each {more}")
    assert text_of(reply) == '[1 [g ["red","b\\"é",true] n [2,0.5] each red]]'
    assert text_of(shards.ask(b"FT.AGGREGATE", f"* LOAD 1 @n {more} APPLY @n+1 AS m")) == "[1 [n 2 m 3]]"


def test_a_path_may_match_several_arrays():
    shards = Shards("ON JSON SCHEMA $.parts[*].tags AS g TAG")
    shards.put(b"a", {"parts": [{"tags": ["x"]}, {"tags": ["y", "z"]}]})
    assert shards.ask(b"FT.SEARCH", "'@g:{x} @g:{z}' NOCONTENT") == [1, b"a"]


def vectors(path="$.v", kind="FLOAT32", metric="L2"):
    return Shards(f"ON JSON SCHEMA {path} AS v VECTOR FLAT 6 TYPE {kind} DIM 2 DISTANCE_METRIC {metric}")


def nearest(shards, point, query="*=>[KNN 9 @v $v AS d]"):
    reply = shards.ask(b"FT.SEARCH", [query.encode(), *words_in("RETURN 1 d PARAMS 2 v"), point])
    return [(key.decode(), float(fields[1])) for key, fields in zip(reply[1::2], reply[2::2], strict=True)]


def test_a_document_with_several_vectors_has_the_distance_of_its_nearest():
    shards = vectors("$.chunks[*].v")
    for key, points in {
        b"a": [[1, 0]],
        b"b": [None, [5, 5], [0, 1]],
        b"c": [[0, 3], [9, 9]],
        b"d": [None, None],
    }.items():
        shards.put(key, {"chunks": [{"v": point} for point in points]})
    assert nearest(shards, vector(0, 1)) == [("b", 0), ("a", 2), ("c", 4)]
    assert nearest(shards, vector(9, 8), "@v:[VECTOR_RANGE 1 $v]=>{$YIELD_DISTANCE_AS: d}") == [("c", 1)]
    assert shards.ask(b"FT.SEARCH", "* LIMIT 0 0") == [4]
    shards.put(b"b", {"chunks": [{"v": [5, 5]}, {"v": [0, 2]}]})
    assert nearest(shards, vector(0, 1))[0] == ("b", 1)


def test_all_vectors_of_a_document_count_for_memory_and_for_the_size_of_a_segment(monkeypatch):
    monkeypatch.setattr(segments, "ROWS_MAX", 100)
    shards = vectors("$.v[*]")
    for key in (b"a", b"b", b"c"):
        shards.put(key, {"v": [[1, 2]] * 1000})
    assert len(shards.indexes[0]._segments) == 3
    assert shards.indexes[0].memory_bytes > 3 * 1000 * 8


@pytest.mark.parametrize("scale", [1, 3e19, 1e-24])
def test_a_cosine_does_not_depend_on_lengths(scale):
    shards = vectors(metric="COSINE")
    for key, point in {b"huge": [3e19, 0], b"tiny": [0, 1e-24], b"back": [-1, 0]}.items():
        shards.put(key, {"v": point})
    assert nearest(shards, vector(scale, 0)) == [("huge", 0), ("tiny", 1), ("back", 2)]


def test_a_cosine_distance_is_never_negative():
    shards = vectors(metric="COSINE")
    for number in range(1, 40):
        shards.put(b"a", {"v": [0.1, number / 7]})
        assert 0 <= nearest(shards, vector(0.1, number / 7))[0][1] < 1e-6


@pytest.mark.parametrize(
    ("kind", "point"), [("FLOAT16", struct.pack("<2e", 0.1, 1000.3)), ("BFLOAT16", struct.pack("<2H", 0x3DCD, 0x447A))]
)
def test_a_json_vector_is_rounded_to_its_type(kind, point):
    shards = vectors(kind=kind)
    shards.put(b"a", {"v": [0.1, 1000.3]})
    assert nearest(shards, point) == [("a", 0)]


@pytest.mark.parametrize("number", [math.nan, math.inf])
def test_nothing_is_near_to_a_vector_that_is_not_finite(number):
    with pytest.raises(ClientError, match="has NaN or infinity"):
        nearest(vectors(), vector(number, 0))


@pytest.mark.parametrize(
    ("parse", "line", "upgrade"),
    [
        (parse_search, "'the james @city:{oslo}' SORTBY city", Upgrade.NEEDLESS),
        (parse_search, "café", Upgrade.PREFERRED),
        (parse_search, "'café @dept:it'", Upgrade.REQUIRED),
        (parse_aggregate, "* SORTBY 1 @pay LIMIT 0 1", Upgrade.NEEDLESS),
        (parse_aggregate, "* GROUPBY 1 @city", Upgrade.PREFERRED),
        (parse_aggregate, "* LIMIT 0 1 SORTBY 1 @city" + " VERBATIM" * 126, Upgrade.REQUIRED),
    ],
    ids=range(6),
)
def test_a_query_tells_whether_release_0_6_may_answer_it(parse, line, upgrade):
    request = parse(Shards(STAFF).definition, [*words_in(line), UPGRADED_ONLY])
    assert getattr(request, "search", request).query.upgrade is upgrade
