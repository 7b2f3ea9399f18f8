"""Dialects and regular expressions on a cluster."""

import pytest

from respkv.search.cluster import coverage
from tests.support.harness import World
from tests.support.script import play

PEOPLE = """
    0 FT.CREATE i ON JSON SCHEMA $.name AS name TEXT $.job AS job TEXT $.n[*] AS n NUMERIC -> OK
    0 JSON.SET a $ '{"name":"james brown","n":[1,5]}' -> OK
    0 JSON.SET b $ '{"name":"james","job":"brown","n":[2]}' -> OK
"""


@pytest.mark.slow
def test_the_default_dialect_applies_to_queries_that_name_none():
    play(
        World(3),
        PEOPLE
        + """
        0 FT.SEARCH i "@name:james brown" NOCONTENT SORTBY n -> [2 a b]
        0 CONFIG SET search-default-dialect 1 -> OK
        0 FT.SEARCH i "@name:james brown" NOCONTENT SORTBY n -> [1 a]
        0 FT.AGGREGATE i "@name:james brown" LOAD 1 @__key -> [1 [__key a]]
        0 FT.SEARCH i "@name:james brown" NOCONTENT SORTBY n DIALECT 2 -> [2 a b]
        0 CONFIG SET search-default-dialect 3 -> OK
        0 FT.SEARCH i * RETURN 1 n SORTBY n -> [2 a [n [1,5]] b [n [2]]]
        0 FT.AGGREGATE i * LOAD 1 @n SORTBY 2 @n DESC WITHCURSOR COUNT 5 -> [[2 [n [2]] [n [1,5]]] 0]
        0 CONFIG SET search-default-dialect 5 -> -ERR ...
        """,
    )


@pytest.mark.slow
@pytest.mark.parametrize(("consistency", "code"), [({}, "ERR"), ({"db2_consistency": "linearizable"}, "NOQUORUM")])
def test_a_replica_reads_an_unmarked_query_as_release_0_6_0_does_or_refuses(monkeypatch, consistency, code):
    monkeypatch.setattr(coverage, "UPGRADED_ONLY", b"WITHCOUNT")
    play(
        World(3, **consistency),
        "0 SELECT 2 -> OK"
        + PEOPLE
        + f"""
        0 FT.SEARCH i "@name:james brown" LIMIT 0 0 DIALECT 1 -> [2]
        0 FT.SEARCH i @name:the -> -{code} this node runs respkv 0.6.0...
        """,
    )


@pytest.mark.slow
def test_commands_and_indexes_take_regular_expressions():
    play(
        World(3),
        """
        0 JSON.SET k $ '{"t":["Tea","milk","teal"]}' -> OK
        1 FT.CREATE i ON JSON SCHEMA '$.t[?(@ =~ "(?i)^tea")]' AS t TAG -> OK
        2 FT.SEARCH i @t:{tea} NOCONTENT | FT.SEARCH i @t:{milk} -> [1 k] [0]
        1 JSON.DEL k '$.t[?(@ =~ "l$")]' | JSON.GET k '$.t[?(@ =~ "[ai]")]' -> 1 ["Tea","milk"]
        2 FT.SEARCH i @t:{teal} -> [0]
        """,
    )
