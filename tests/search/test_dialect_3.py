"""DIALECT 3 and 4 show all matches of a path."""

from __future__ import annotations

import json
import random

import pytest

from respkv.errors import ClientError
from respkv.search import documents
from respkv.search.definitions import parse_definition
from respkv.simulation.search.naive_search import draw_document, draw_schema, draw_search
from tests.support.search import Shards, text_of, words_in


@pytest.fixture
def shop():
    shards = Shards("ON JSON SCHEMA $.t[*] AS t TAG $.n AS n NUMERIC $.s AS s NUMERIC SORTABLE", 2)
    shards.put(b"a", {"t": ["x", "y"], "n": 10, "s": 1, "o": None})
    shards.put(b"b", {"t": ["z"], "n": 9})
    return shards


@pytest.mark.parametrize("dialect", [3, 4])
@pytest.mark.parametrize(
    ("command", "words", "expected"),
    [
        (b"FT.SEARCH", "@t:{z}", '[1 b [$ [{"t":["z"],"n":9}]]]'),
        (b"FT.SEARCH", "@t:{z} SORTBY n", '[1 b [n [9] $ [{"t":["z"],"n":9}]]]'),
        (b"FT.SEARCH", "@t:{x} RETURN 4 t $.t $.o $.none", '[1 a [t ["x","y"] $.t [["x","y"]] $.o [null]]]'),
        (b"FT.SEARCH", "* SORTBY n RETURN 1 n", "[2 b [n [9]] a [n [10]]]"),
        (b"FT.AGGREGATE", "* LOAD 2 @t @n SORTBY 1 @n", '[2 [t ["z"] n [9]] [t ["x","y"] n [10]]]'),
        (b"FT.AGGREGATE", "@t:{x} LOAD 2 @__key $.n APPLY @s+@n AS n", "[1 [__key a $.n [10] s 1 n 11]]"),
        (b"FT.AGGREGATE", "@t:{z} LOAD *", '[1 [$ [{"t":["z"],"n":9}]]]'),
        (b"FT.AGGREGATE", "* GROUPBY 0 REDUCE SUM 1 @n AS sum", "[1 [sum 19]]"),
    ],
)
def test_a_reply_has_all_matches_and_steps_read_the_first(shop, command, words, expected, dialect):
    assert text_of(shop.ask(command, f"{words} DIALECT {dialect}")) == expected


def test_resp3_has_the_same_texts(shop):
    (hit,) = shop.ask(b"FT.SEARCH", "@t:{x} RETURN 1 t DIALECT 3", is_resp3=True)[b"results"]
    assert hit[b"extra_attributes"] == {b"t": b'["x","y"]'}


@pytest.mark.parametrize("steps", ["GROUPBY 1 @t", "GROUPBY 0 REDUCE TOLIST 1 @t", "APPLY @t AS u"])
def test_a_step_that_passes_on_a_property_of_json_is_refused(shop, steps):
    with pytest.raises(ClientError, match="DIALECT 3 and 4 are not supported for a step"):
        shop.ask(b"FT.AGGREGATE", f"* {steps} DIALECT 3")


def test_the_matches_of_a_path_have_a_limit(shop, monkeypatch):
    monkeypatch.setattr(documents, "MATCHES_BYTES_MAX", 20)
    assert shop.ask(b"FT.SEARCH", "@t:{x} RETURN 1 $ DIALECT 3")[0] == 1
    with pytest.raises(ClientError, match="limited to 20 bytes"):
        shop.ask(b"FT.SEARCH", "@t:{x} RETURN 1 $.t[0,0,0,0,0,0,0,0] DIALECT 3")


@pytest.mark.slow
@pytest.mark.parametrize("is_json", [False, True])
def test_random_searches_agree_with_the_naive_filter(is_json):
    rng = random.Random(1)
    schema = next(each for each in iter(lambda: draw_schema(rng), None) if each.is_json == is_json)
    shards = Shards(schema.words(b""), 2)
    for number in range(40):
        shards.put(b"%d" % number, draw_document(rng, schema))
    for _ in range(40):
        question = draw_search(rng, schema)
        total, hits = question.expected(shards.documents)
        for _, shown in hits if is_json else ():
            if b"$" in shown:
                shown[b"$"] = [shown[b"$"]]
            if b"y" in shown:
                shown[b"y"] = json.dumps([shown[b"y"].decode()]).encode()
        reply = shards.ask(question.command, [*question.words, b"DIALECT", b"3"])
        assert question.understood(reply) == (total, hits), question.words


def test_an_index_with_a_regular_expression_needs_the_newer_format():
    shards = Shards("""ON JSON SCHEMA '$.t[?(@ =~ "^x")]' AS t TAG""")
    shards.put(b"a", {"t": ["xy", "yx"]})
    assert [shards.ask(b"FT.SEARCH", f"@t:{{{tag}}}")[0] for tag in ("xy", "yx")] == [1, 0]
    assert shards.definition.needs_newer_format
    assert not parse_definition(b"i", words_in("""ON JSON SCHEMA '$.t[?(@ == "=~")]' AS t TAG""")).needs_newer_format


def test_an_empty_list_belongs_to_the_null_group(shop):
    steps = "GROUPBY 1 @n REDUCE TOLIST 1 @s AS all GROUPBY 1 @all REDUCE COUNT 0 AS count"
    assert shop.ask(b"FT.AGGREGATE", f"* {steps} DIALECT 2")[0] == 2
