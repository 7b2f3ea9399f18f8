"""What is left out is refused by its name, and what is too large by its limit."""

from __future__ import annotations

import re

import pytest

from respkv.errors import ClientError
from respkv.search import replies, results, sinks
from tests.support.search import Shards

SCHEMA = "SCHEMA t TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
DEFINITIONS = {
    "GEOSHAPE is not supported": "SCHEMA p GEOSHAPE",
    "PHONETIC is not supported": "SCHEMA t TEXT PHONETIC dm:en",
    "FILTER in FT.CREATE is not supported": "FILTER @n>1 SCHEMA t TEXT",
    "`chinese` is not supported": "LANGUAGE chinese SCHEMA t TEXT",
    "LANGUAGE_FIELD in FT.CREATE is not supported": "LANGUAGE_FIELD l SCHEMA t TEXT",
    "Duplicate field in schema - t": "SCHEMA t TEXT t TAG",
    "without DIM": "SCHEMA v VECTOR FLAT 4 TYPE FLOAT32 DISTANCE_METRIC L2",
    "No schema found": "ON HASH",
    "limited to 256 fields": "SCHEMA " + " ".join(f"f{number} TAG" for number in range(257)),
}
SEARCHES = {
    "`DISMAX` is not supported": "a SCORER DISMAX",
    "wildcard matching": "\"w'd?g'\"",
    "searching for shapes": "'@p:[WITHIN $shape]'",
    "$phonetic is not supported": "'(x y)=>{$phonetic: true}'",
    "Unknown field `nope`": "@nope:{x}",
    "`t` is a TEXT field": "@t:{x}",
    "No such parameter `p`": "$p",
    "Syntax error at offset 4": "(dog",
    "Syntax error at offset 3": "@t:*",
    "near *): a star needs": "@t:(*)",
    "expected a word for the field before": "'@t: @g:{x}'",
    "a parameter as a part of the tag `$p x` is not supported": "'@g:{$p x}' PARAMS 2 p y",
    "Multiple SORTBY steps are not allowed": "* SORTBY n SORTBY g",
    "named twice, as `d` and as `e`": "'*=>[KNN 1 @v $v AS d]=>{$YIELD_DISTANCE_AS: e}' PARAMS 2 v abcd",
    "blob size (3) does not match index's expected size (4)": "'*=>[KNN 1 @v $v]' PARAMS 2 v abc",
    "Property `nope` not loaded nor in schema": "* SORTBY nope",
    "LIMIT exceeds maximum of 1000000": "* LIMIT 0 2000000",
    "not an integer from 0 to 999999999999999999": "* LIMIT 9223372036854775807 10",
    "its first 10000 hits": "'*=>[KNN 10001 @v $v]' PARAMS 2 v abcd",
    "Unknown argument `Bad` at position 1": "* Bad",
    "limited to 32 VECTOR_RANGE": "'" + "@v:[VECTOR_RANGE 1 $v]" * 33 + "' PARAMS 2 v abcd",
    "of RETURN are limited to 16384 bytes": "* RETURN 5" + (" " + "x" * 4000) * 5,
    "limited to 64 levels": "(" * 66 + "x" + ")" * 66,
    "limited to 1024 terms": "x|" * 1024 + "x",
    "limited to 8192 tags": "@g:{" + "x|" * 8192 + "x}",
    "limited to 262144 bytes": "$p|" * 300 + "x PARAMS 2 p " + "x" * 1000,
}
AGGREGATIONS = {
    "WITHCURSOR can be given only once": "* WITHCURSOR COUNT 1 WITHCURSOR",
    "`RANDOM_SAMPLE` is not supported": "* GROUPBY 0 REDUCE RANDOM_SAMPLE 2 n 1",
    "`matched_terms` is not supported": "* APPLY matched_terms(1)",
    "`n` not loaded nor in pipeline": "* GROUPBY 1 @g FILTER @n",
    "must be 0 when `num` is 0": "* LIMIT 5 0",
    "of LOAD are limited to 16384 bytes": "*" + (" LOAD 1 " + "x" * 4000) * 5,
    "limited to 256 reducers": "*" + (" GROUPBY 0" + "".join(f" REDUCE COUNT 0 AS {n}" for n in range(129))) * 2,
    "limited to 32 levels": "* FILTER " + "(" * 34 + "1" + ")" * 34,
    "limited to 4096 tokens": "* FILTER " + "1+" * 2048 + "1",
}


@pytest.mark.parametrize("error", DEFINITIONS)
def test_definitions(error):
    with pytest.raises(ClientError, match=re.escape(error)):
        Shards(DEFINITIONS[error])


@pytest.mark.slow_cases
@pytest.mark.parametrize("error", SEARCHES | AGGREGATIONS)
def test_queries(error):
    with pytest.raises(ClientError, match=re.escape(error)):
        Shards(SCHEMA).ask(b"FT.SEARCH" if error in SEARCHES else b"FT.AGGREGATE", (SEARCHES | AGGREGATIONS)[error])


def test_blanks_in_a_range_take_linear_time():
    """A pattern once began again at each blank, and this query took eight seconds."""
    assert Shards(SCHEMA).ask(b"FT.SEARCH", [(b"@n:[( 1 2" + b" " * 30_000 + b"]") * 8]) == [0]


@pytest.mark.parametrize(
    ("module", "limit", "command", "words"),
    [
        (results, "HITS_MAX", b"FT.SEARCH", "* LIMIT 5 5"),
        (replies, "REPLY_BYTES_MAX", b"FT.SEARCH", "*"),
        (sinks, "HITS_MAX", b"FT.AGGREGATE", "* LOAD 1 n"),
        (sinks, "BYTES_MAX", b"FT.AGGREGATE", "* LOAD 1 n"),
        (sinks, "GROUPS_MAX", b"FT.AGGREGATE", "* GROUPBY 1 n"),
        (sinks, "GROUP_BYTES_MAX", b"FT.AGGREGATE", "* GROUPBY 1 n"),
        (sinks, "COLLECTED_MAX", b"FT.AGGREGATE", "* GROUPBY 0 REDUCE TOLIST 1 n"),
    ],
)
def test_a_result_over_a_limit_is_an_error_and_is_not_cut(monkeypatch, module, limit, command, words):
    shards = Shards(SCHEMA, 3)
    for number in range(8):
        shards.put(b"%d" % number, {b"n": b"%d" % number})
    monkeypatch.setattr(module, limit, 7)
    with pytest.raises(ClientError, match=r"(limited to|first) 7 "):
        shards.ask(command, words)


@pytest.mark.parametrize("steps", ["", "LIMIT 0 8", "FILTER @n>=0"])
def test_the_steps_behind_groupby_take_as_many_rows_as_there_are_groups(monkeypatch, steps):
    shards = Shards(SCHEMA)
    for number in range(8):
        shards.put(b"%d" % number, {b"n": b"%d" % number})
    monkeypatch.setattr(sinks, "HITS_MAX", 7)
    assert len(shards.ask(b"FT.AGGREGATE", f"* GROUPBY 1 n {steps}")[1:]) == 8


def test_a_query_is_told_that_a_path_lacks_a_name():
    with pytest.raises(ClientError, match=re.escape("Unknown field `city`. The index has `$.city`: name it with AS")):
        Shards("ON JSON SCHEMA $.city TAG").ask(b"FT.SEARCH", "@city:{x}")


@pytest.mark.parametrize("query", ["*", "dog", "@n:[1 2]"])
@pytest.mark.parametrize(
    "steps", ["LIMIT 0 0", "LIMIT 2 3", "SORTBY 1 n MAX 6", "SORTBY 2 n DESC LIMIT 1 5 FILTER '@n < 3'"]
)
def test_an_aggregation_that_begins_with_a_page_reads_no_other_documents(monkeypatch, query, steps):
    shards = Shards(SCHEMA, 3)
    for number in range(20):
        numbers = {b"n": b"%d" % (number % 4)} if number % 5 else {}
        shards.put(b"%d" % number, {b"t": b"dog " * number + b"cat", **numbers})
    from_the_index = shards.ask(b"FT.AGGREGATE", f"'{query}' LOAD 2 __key n {steps}")
    monkeypatch.setattr(results, "HITS_MAX", 7)
    assert shards.ask(b"FT.AGGREGATE", f"'{query}' LOAD 3 __key n not_indexed {steps}") == from_the_index
