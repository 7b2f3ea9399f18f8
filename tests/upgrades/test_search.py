"""Real processes: a query gets no wrong share from a node of release 0.6.0 if another replica can answer."""

from __future__ import annotations

import pytest

from tests.upgrades.releases import FORMAT_7
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

COUNT = 40
IN_IT = ("FT.SEARCH", "i", '@city:{oslo} @dept:("IT")', "LIMIT", 0, 0)
BY_CITY = ("FT.AGGREGATE", "i", "*", "GROUPBY", 1, "@city", "REDUCE", "COUNT", 0, "AS", "n")
BEST_PAID = ("FT.AGGREGATE", "i", "*", "LIMIT", 0, 1, "SORTBY", 2, "@pay", "DESC")


@pytest.mark.parametrize("copies", [2, 1])
def test_queries_beside_a_node_of_the_last_release(tmp_path, release, copies):
    directives = ("--request-timeout", "20000", "--replication-factor", str(copies))
    with running_cluster(tmp_path, count=2, directives=directives, start=False) as cluster:
        present, earlier = cluster.nodes
        earlier.entry = [*release(FORMAT_7), "server"]
        cluster.start()
        schema = ["dept", "TEXT", "city", "TAG", "SORTABLE", "pay", "NUMERIC"]
        assert present.ask("FT.CREATE", "i", "SCHEMA", *schema) == b"OK"
        for number in range(COUNT):
            dept, city = "Sales" if number % 4 else "IT", "Oslo" if number % 2 else "oslo"
            assert present.ask("HSET", f"k{number}", "dept", dept, "city", city, "pay", number) == 3
        for node in cluster.nodes:
            wait_until("the index", lambda node=node: node.ask("FT.SEARCH", "i", "*", "LIMIT", 0, 0) == [COUNT])
        assert present.ask(*BY_CITY) == [1, [b"city", b"oslo", b"n", b"%d" % COUNT]]
        assert earlier.ask("FT.AGGREGATE", "i", "*", "SORTBY", 1, "@pay", "MAX", 1) == [COUNT, [b"pay", b"0"]]
        if copies == 2:
            assert present.ask(*IN_IT) == [COUNT // 4]
            assert present.ask(*BEST_PAID) == [COUNT, [b"pay", b"%d" % (COUNT - 1)]]
        else:
            for query in (IN_IT, BEST_PAID):
                assert str(present.ask(*query)).startswith(f"ERR node {earlier.id[:8]} runs respkv 0.6.0")
