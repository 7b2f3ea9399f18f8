"""The figures of FT.INFO that come from the cluster."""

import pytest

from tests.support.harness import World
from tests.support.script import play


@pytest.mark.slow
def test_open_cursors_are_counted():
    play(
        World(3),
        """
        0 FT.CREATE i SCHEMA n NUMERIC | FT.CREATE other SCHEMA n NUMERIC | HSET a n 1 | HSET b n 2 -> OK OK 1 1
        0 FT.INFO i -> [... cursor_stats [global_idle 0 global_total 0 index_capacity 128 index_total 0] ...]
        0 FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 1 -> [...]
        1 FT.INFO i -> [... cursor_stats [global_idle 1 global_total 1 index_capacity 128 index_total 1] ...]
        1 FT.INFO other -> [... cursor_stats [global_idle 1 global_total 1 index_capacity 128 index_total 0] ...]
        """,
    )
