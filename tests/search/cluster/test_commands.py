"""The commands of search on a cluster without faults, and where they meet other features."""

import struct
import subprocess
import sys
from collections import Counter

import pytest

from respkv.client.replies import pairs_of, why_not_ready
from respkv.search.cluster import documents, queries
from tests.support.harness import World
from tests.support.script import ask, play

BOOKS = """
    0 FT.CREATE books PREFIX 1 book: SCHEMA title TEXT genre TAG year NUMERIC -> OK
    0 HSET book:1 title "The running man" genre thriller year 1982 note first -> 4
    1 HSET book:2 title "Born to run" genre sport,memoir year 2009 -> 3
    2 HSET book:3 title Dune genre fiction year 1965 -> 3
    2 HSET film:1 title Dune genre fiction year 1984 -> 3
"""


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 5])
@pytest.mark.parametrize("database", [0, 1, 2])
def test_a_query_sees_each_acknowledged_write(nodes, database):
    selects = "".join(f"{client} SELECT {database} -> OK\n" for client in range(3))
    play(
        World(nodes, db2_consistency="linearizable"),
        selects
        + BOOKS
        + """
        0 FT.SEARCH books runs SORTBY year RETURN 1 note -> [2 book:1 [note first] book:2 []]
        1 FT.SEARCH books @genre:{fiction} -> [1 book:3 [title Dune genre fiction year 1965]]
        2 HSET book:3 genre memoir | FT.SEARCH books @genre:{memoir} NOCONTENT SORTBY year -> 0 [2 book:3 book:2]
        0 FT.SEARCH books * NOCONTENT SORTBY year DESC LIMIT 1 1 -> [3 book:1]
        0 FT.AGGREGATE books * GROUPBY 0 REDUCE SUM 1 @year AS years -> [1 [years 5956]]
        0 FT.AGGREGATE books @genre:{thriller} LOAD 1 @note -> [1 [note first]]
        1 DEL book:1 | SET book:2 text | FT.SEARCH books * NOCONTENT -> 1 OK [1 book:3]
        1 RENAME film:1 book:4 | RENAME book:3 film:3 | FT.SEARCH books * NOCONTENT -> OK OK [1 book:4]
        2 FT.INFO books -> [index_name books ... num_docs 1 ... indexing 0 percent_indexed 1 ...]
        3 SELECT 5 | FT._LIST | FT.SEARCH books * -> OK [] -ERR Unknown index name: no such index, 'books' not found
        """,
    )


@pytest.mark.slow
def test_documents_of_json_are_found_by_their_paths():
    play(
        World(3),
        """
        0 JSON.SET user:1 $ '{"name":"Ada","tags":["a","b"],"age":36}' -> OK
        0 HSET user:2 name Ada -> 1
        1 FT.CREATE users ON JSON SCHEMA $.name AS name TEXT $.tags[*] AS tags TAG $.age AS age NUMERIC -> OK
        2 FT.SEARCH users ada -> [1 user:1 [$ {"name":"Ada","tags":["a","b"],"age":36}]]
        0 JSON.ARRAPPEND user:1 $.tags '"c"' | JSON.NUMINCRBY user:1 $.age 1 -> [3] [37]
        1 FT.SEARCH users "@tags:{c} @age:[37 37]" RETURN 3 $.tags[2] AS last -> [1 user:1 [last c]]
        1 FT.AGGREGATE users * LOAD 1 $.tags[0] -> [1 [$.tags[0] a]]
        0 JSON.DEL user:1 $.tags | FT.SEARCH users @tags:{c} -> 1 [0]
        """,
    )


@pytest.mark.slow
def test_the_nearest_vectors_come_from_all_nodes():
    world = World(5)
    client = world.connect()
    play(world, "0 FT.CREATE points SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 n NUMERIC -> OK")
    for number in range(40):
        client("HSET", f"p{number}", "v", struct.pack("<2f", number, 0), "n", number)
    query = ["FT.SEARCH", "points", "@n:[0 21]=>[KNN 4 @v $p AS d]", "PARAMS", 2, "p", struct.pack("<2f", 20.25, 0)]
    assert client(*query, "NOCONTENT") == [4, b"p20", b"p21", b"p19", b"p18"]
    assert client(*query, "RETURN", 1, "d", "SORTBY", "n", "LIMIT", 0, 1) == [4, b"p18", [b"d", b"5.0625"]]


@pytest.mark.slow
def test_expired_keys_and_fields_are_not_found():
    play(
        World(3),
        BOOKS
        + """
        0 PEXPIRE book:1 500 | HPEXPIRE book:2 500 FIELDS 1 genre -> 1 [1]
        1 FT.SEARCH books @genre:{thriller|sport} NOCONTENT SORTBY year -> [2 book:1 book:2]
        wait 0.5
        1 FT.SEARCH books @genre:{thriller|sport} LIMIT 0 0 -> [0]
        1 FT.SEARCH books run -> [1 book:2 [title Born to run year 2009]]
        """,
    )


@pytest.mark.slow
def test_what_a_script_or_a_transaction_has_written_is_found():
    play(
        World(3),
        BOOKS
        + """
        0 EVAL "redis.call('HSET', KEYS[1], 'year', 1)" 1 book:1 | FT.SEARCH books @year:[1] NOCONTENT -> nil [1 book:1]
        0 MULTI | HSET book:2 year 1 | HSET book:3 year 1 | EXEC -> OK QUEUED QUEUED [0 0]
        1 FT.SEARCH books @year:[1] LIMIT 0 0 -> [3]
        0 EVAL "return redis.call('FT.SEARCH', 'books', '*')" 0 -> -ERR ...not allowed from script...
        0 MULTI | HSET book:3 year 2 | FT.SEARCH books @year:[2] NOCONTENT | EXEC -> OK QUEUED QUEUED [0 [1 book:3]]
        """,
    )


@pytest.mark.slow
def test_an_index_is_created_once_and_dropped_with_or_without_its_documents():
    world = World(3)
    play(
        world,
        BOOKS
        + """
        1 FT.CREATE books SCHEMA other TAG -> -ERR Index already exists
        1 FT.DROPINDEX books | FT._LIST | DBSIZE -> OK [] 4
        2 FT.DROPINDEX books -> -Unknown Index name
        2 FT.DROP books -> -ERR Unknown index name: no such index, 'books' not found
        2 FT.CREATE books PREFIX 1 book: SCHEMA note TAG -> OK
        0 FT.SEARCH books @note:{first} NOCONTENT | FT._LIST -> [1 book:1] [books]
        """,
    )
    ask(world.connect(), *[f"HSET book:x{number} note many" for number in range(600)])
    play(world, "0 SET book:text 1 | FT.DROPINDEX books DD | DBSIZE -> OK OK 2")
    world.run(61)
    assert [node.store.elements.index_bytes for node in world.nodes] == [0, 0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("flush", ["FLUSHALL", "FLUSHDB"])
@pytest.mark.parametrize("database", [0, 2])
def test_a_flush_drops_the_indexes_of_its_databases(flush, database):
    play(
        World(3, db2_consistency="linearizable"),
        f"""
        0 SELECT {database} | FT.CREATE a SCHEMA n NUMERIC | HSET k n 1 -> OK OK 1
        1 SELECT 1 | FT.CREATE b SCHEMA n NUMERIC | HSET k n 1 -> OK OK 1
        0 {flush} | FT._LIST -> OK []
        1 FT._LIST -> {"[]" if flush == "FLUSHALL" else "[b]"}
        0 FT.CREATE a SCHEMA n NUMERIC | HSET new n 2 | FT.SEARCH a * -> OK 1 [1 new [n 2]]
        """,
    )


@pytest.mark.slow
def test_a_user_finds_no_key_that_its_patterns_forbid():
    play(
        World(3),
        BOOKS
        + """
        0 FT.CREATE all SCHEMA title TEXT -> OK
        0 ACL SETUSER reader on nopass %R~book:* +@search | ACL SETUSER narrow on nopass ~book:1* ~book:? +@all -> OK OK
        1 AUTH reader x | FT.SEARCH books dune NOCONTENT -> OK [1 book:3]
        1 FT.SEARCH all dune -> -NOPERM ...
        1 FT.AGGREGATE all * | FT.INFO all | FT.DROPINDEX all -> -NOPERM ... -NOPERM ... -NOPERM ...
        1 FT.CREATE mine PREFIX 2 book: film: SCHEMA title TEXT -> -NOPERM ...
        1 FT.DROPINDEX books DD -> -NOPERM User does not have the required permissions to change the keys of the index
        2 AUTH narrow x | FT.SEARCH books * -> OK -NOPERM ...
        0 DBSIZE -> 4
        """,
    )


@pytest.mark.parametrize(
    ("pattern", "covers"),
    [("[bf]ook:*", True), ("*:*", True), ("b??k*", True), ("book:?*", False), ("*:", False), ("book[:*", False)],
)
def test_any_pattern_that_allows_all_keys_of_an_index_covers_it(pattern, covers):
    client = World(1).connect()
    client("FT.CREATE", "books", "PREFIX", "1", "book:", "SCHEMA", "title", "TEXT")
    client("ACL", "SETUSER", "reader", "on", "nopass", f"~{pattern}", "+@search")
    client("AUTH", "reader", "x")
    reply = client("FT.SEARCH", "books", "*")
    assert reply == [0] if covers else str(reply).startswith("NOPERM")


@pytest.mark.slow
def test_a_node_that_indexes_fill_refuses_more_and_recovers():
    world = World(1, maxmemory="1mb")
    client = world.connect()
    play(world, "0 FT.CREATE big PREFIX 1 v: SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2 -> OK")
    world.run(0.2)
    replies = [client("HSET", f"v:{number}", "v", bytes(4096)) for number in range(400)]
    count = replies.count(1)
    assert 100 < count < 300
    assert str(replies[-1]).startswith("OOM command not allowed when used memory > 'maxmemory'. Search indexes take")
    play(
        world,
        f"""
        0 FT.SEARCH big * LIMIT 0 0 | HSET other a 1 -> [{count}] 1
        0 FT.CREATE more SCHEMA a TAG -> -OOM ... Search indexes take ...
        0 DEL {" ".join(f"v:{number}" for number in range(0, count, 5))}
        wait 1
        0 HSET v:new a 1 -> 1
        """,
    )


@pytest.mark.slow
@pytest.mark.parametrize("list_bytes", [0, 600_000], ids=["alone", "beside a large collection"])
def test_a_dropped_index_is_not_kept_while_memory_is_full(list_bytes):
    world = World(1, maxmemory="1mb")
    client = world.connect()
    assert client("RPUSH", "list", *[bytes(list_bytes // 300)] * 300) == 300
    play(world, "0 FT.CREATE big PREFIX 1 v: SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2 -> OK")
    world.run(0.2)
    assert any(str(client("HSET", f"v:{number}", "v", bytes(4096))).startswith("OOM") for number in range(400))
    play(
        world,
        """
        wait 1
        0 FT.DROPINDEX big -> OK
        wait 1
        0 HSET v:new a 1 | FT.CREATE small PREFIX 1 v: SCHEMA a TAG -> 1 OK
        """,
    )


@pytest.mark.slow
def test_a_cache_evicts_so_that_keys_and_indexes_fit_together():
    world = World(3, maxmemory="1mb", maxmemory_policy="allkeys-random")
    client = world.connect()
    vectors = "".join(f" v AS v{number} VECTOR FLAT 6 TYPE FLOAT32 DIM 256 DISTANCE_METRIC L2" for number in range(3))
    play(world, f"0 FT.CREATE cache SCHEMA{vectors} -> OK")
    world.run(0.2)
    counts = []
    for batch in range(60):
        assert ask(client, *[f"HSET k{batch}:{number} v {'x' * 1024}" for number in range(15)]) == [1] * 15
        world.run(0.3)
        counts.append(client("FT.SEARCH", "cache", "*", "LIMIT", 0, 0)[0])
    # A key takes 1 KB, and its row 3 KB.
    assert 150 < min(counts[30:]) <= max(counts) < 280


@pytest.mark.slow
@pytest.mark.sources
def test_the_copies_that_compaction_makes_neither_evict_keys_nor_refuse_writes():
    world = World(1, maxmemory="6mb", maxmemory_policy="allkeys-random")
    client, store = world.connect(), world.nodes[0].context.store
    vectors = "".join(f" v AS v{number} VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2" for number in range(3))
    play(world, f"0 FT.CREATE cache SCHEMA{vectors} -> OK")
    counted, count_indexes = [], store.elements.count_indexes

    def count(index_bytes, **options):
        counted.append(index_bytes)
        count_indexes(index_bytes, **options)

    store.elements.count_indexes = count
    for batch in range(60):
        assert ask(client, *[f"HSET k{batch}:{number} v {'x' * 4096}" for number in range(10)]) == [1] * 10
        world.run(0.1)
    # Keys take a quarter of the memory.
    assert 4 << 20 < max(counted) < 5.5 * (1 << 20)


@pytest.mark.slow
def test_a_node_that_leads_all_hits_reads_them_over_many_turns(monkeypatch):
    world, count = World(1), 1500
    client, reads = world.connect(), Counter()
    ask(client, "FT.CREATE i SCHEMA t TAG", *[f"HSET k{number} t a" for number in range(count)])
    answer_to = documents.answer_to

    def counted(*arguments, **options):
        reads[world.nodes[0].context.turn.number] += 1
        return answer_to(*arguments, **options)

    monkeypatch.setattr(documents, "answer_to", counted)
    assert len(client("FT.SEARCH", "i", "*", "NOCONTENT", "LIMIT", 0, count)) == 1 + count == 1 + reads.total()
    assert max(reads.values()) < 2 * queries.CHECKED_AT_ONCE


def test_only_the_indexes_of_its_start_keep_a_node_from_being_ready():
    replies = ask(World(1).connect(), "FT.CREATE i SCHEMA t TAG", "INFO respkv", "CLUSTER INFO")
    fields = pairs_of(replies[1]) | pairs_of(replies[2])
    assert (fields["respkv_indexes_building"], why_not_ready(fields)) == ("1", "")
    assert "builds its indexes" in why_not_ready(fields | {"respkv_indexes_building_since_start": "1"})


@pytest.mark.slow
def test_a_node_without_an_index_imports_neither_numpy_nor_the_stemmer():
    program = "import sys, respkv.server.main, respkv.commands.registry; print({'numpy', 'Stemmer'} & {*sys.modules})"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, check=True).stdout == b"set()\n"


def test_a_node_warns_once_that_an_index_leaves_out_documents():
    world = World(1)
    play(
        world,
        """
        0 FT.CREATE i SCHEMA n NUMERIC -> OK
        0 HSET a n many | HSET b n few | HSET c n 1 -> 1 1 1
        0 FT.SEARCH i * NOCONTENT -> [1 c]
        """,
    )
    ((level, text),) = [event for event in world.events if "leaves out" in event[1]]
    assert level == "warning"
    assert text.startswith("the index 'i' of database 0 leaves out a document")
    assert "field n: Invalid numeric value" in text


def test_the_error_for_an_unknown_index_cuts_a_long_name():
    play(World(1), f"0 FT.INFO {'x' * 5000} -> -ERR Unknown index name: no such index, '{'x' * 256}' not found")
