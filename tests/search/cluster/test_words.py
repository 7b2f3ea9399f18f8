"""Fuzzy words, languages, proximity and highlights on a cluster."""

import pytest

from tests.support.harness import World
from tests.support.script import play


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 2])
def test_any_node_finds_and_marks_words(database):
    play(
        World(4, db2_consistency="linearizable"),
        "".join(f"{client} SELECT {database} -> OK\n" for client in range(3))
        + """
        0 FT.CREATE hashes PREFIX 1 h: LANGUAGE german SCHEMA text AS t TEXT -> OK
        0 FT.CREATE notes ON JSON PREFIX 1 j: SCHEMA $.t AS t TEXT -> OK
        1 HSET h:1 text Kinder,spielen | HSET h:2 text spielt,ein,Kind -> 1 1
        1 JSON.SET j:1 $ '{"t":"red,foxes"}' -> OK
        2 FT.SEARCH hashes Kindern NOCONTENT SORTBY t -> [2 h:1 h:2]
        2 FT.SEARCH hashes "kind spielen" SLOP 0 HIGHLIGHT -> [1 h:1 [text <b>Kinder</b>,<b>spielen</b>]]
        0 FT.SEARCH hashes "%spiel% kind" INORDER RETURN 1 t SUMMARIZE LEN 1 SEPARATOR ; -> [1 h:2 [t spielt;Kind;]]
        0 FT.SEARCH notes %%fix%% LIMIT 0 0 -> [0]
        2 FT.SEARCH notes %boxes% RETURN 1 t HIGHLIGHT -> [1 j:1 [t red,<b>foxes</b>]]
        1 FT.INFO hashes -> [index_name hashes ... index_definition [... default_language german ...] ...]
        """,
    )
