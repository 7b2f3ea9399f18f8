"""Backups, the archive and imports carry the definitions of search indexes, and Bloom filters."""

from __future__ import annotations

import pytest
import redis

from respkv.backup.archive_words import show_time
from respkv.cli.copy_commands import TERMINAL
from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.copying import redis_indexes
from respkv.copying.redis_indexes import Indexes
from respkv.copying.tally import Tally
from respkv.datatypes.rdb import files
from tests.support.archives import now_ms, wait_archived
from tests.support.command_line import respkv
from tests.support.snapshots import forbid_moments
from tests.support.stock import stock_server
from tools.cluster.harness import HOST, free_ports, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

FILLED = {(0, b"shop"): 1, (2, b"empty"): 0}


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    """Two clusters of one node. The first has an archive."""
    folder = tmp_path_factory.mktemp("indexes")
    directives = ["--request-timeout", "15000", "--archive-url", str(folder / "archive")]
    with (
        running_cluster(folder / "one", count=1, directives=directives) as one,
        running_cluster(folder / "other", count=1, directives=directives[:2]) as other,
    ):
        yield one, other, folder / "archive"


@pytest.fixture
def source(pair):
    run(pair[0][0], "FLUSHALL", "HSET item:1 tag tea", "HSET other tag tea")
    run(pair[0][0], "FT.CREATE shop PREFIX 1 item: SCHEMA tag TAG", "SELECT 2", "FT.CREATE empty SCHEMA n NUMERIC")
    return pair[0][0]


@pytest.fixture
def target(pair):
    run(pair[1][0], "FLUSHALL")
    return pair[1][0]


def run(node, *lines):
    with node.connect() as wire:
        replies = [wire.ask(*line.split()) for line in lines]
    assert not any(isinstance(reply, Exception) for reply in replies), replies
    return replies[-1]


def indexes_of(node):
    """Return how many documents each index finds."""
    return {
        (number, name): run(node, f"SELECT {number}", f"FT.SEARCH {name.decode()} * LIMIT 0 0")[0]
        for number in range(4)
        for name in run(node, f"SELECT {number}", "FT._LIST")
    }


@pytest.mark.stock("redis-server")
@pytest.mark.parametrize("is_of_moment", [True, False])
def test_a_backup_has_the_indexes_and_redis_loads_its_keys(pair, source, target, tmp_path, monkeypatch, is_of_moment):
    path = tmp_path / "dump.rdb"
    with monkeypatch.context() as patch:
        if not is_of_moment:
            forbid_moments(pair[0], patch)
        assert respkv("backup", path, "-p", source.port) == 0
    (port,) = free_ports(1)
    with stock_server(tmp_path, "--port", str(port)), redis.Redis(port=port) as theirs:
        assert theirs.hget("item:1", "tag") == b"tea"
    run(target, "FT.CREATE shop SCHEMA n NUMERIC")
    assert respkv("restore", path, "-p", target.port) == 0
    assert indexes_of(target) == FILLED
    assert respkv("restore", path, "--replace", "-p", target.port) == 0
    assert respkv("restore", path, "--database", 0, "--into", 3, "-p", target.port) == 0
    assert indexes_of(target) == FILLED | {(3, b"shop"): 1}


def test_an_index_that_is_refused_is_named_and_costs_nothing_else(source, tmp_path, capsys):
    indexes = [files.Index(name, (b"SCHEMA", b"at", b"GEOSHAPE"), 0) for name in (b"places", b"shop")]
    entry = files.packed_entry(b"item:2", 0, run(source, "DUMP item:1"))
    (tmp_path / "dump.rdb").write_bytes(b"".join(files.packed_file([*map(files.packed_index, indexes), entry])))
    assert respkv("restore", tmp_path / "dump.rdb", "--replace", "-p", source.port) == 1
    said = capsys.readouterr().out
    assert "not restored: the search index places, the search index shop: the cluster answered: " in said
    assert "GEOSHAPE" in said
    assert indexes_of(source) == FILLED | {(0, b"shop"): 2}


def test_indexes_that_fill_maxmemory_cost_a_restore_no_key(source, target, tmp_path, capsys):
    creation = "FT.CREATE big PREFIX 1 v: SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2"
    for node, count in ((source, 60), (target, 40)):
        run(node, "FLUSHALL", creation, *[f"HSET v:{number} v {'x' * 4096}" for number in range(count)])
        assert indexes_of(node) == {(0, b"big"): count}
    assert respkv("backup", tmp_path / "dump.rdb", "-p", source.port) == 0
    run(target, "CONFIG SET maxmemory 100kb")
    try:
        assert respkv("restore", tmp_path / "dump.rdb", "--replace", "-p", target.port) == 0
    finally:
        run(target, "CONFIG SET maxmemory 0")
    assert "the search indexes fill maxmemory" in capsys.readouterr().out
    assert indexes_of(target) == {(0, b"big"): 60}


def test_the_archive_has_the_indexes_of_each_moment(pair, source, capsys):
    wait_archived([source])
    run(source, "BF.MADD seen a b")
    before = show_time(now_ms())
    run(source, "BF.ADD seen c", "FT.DROPINDEX shop", "SELECT 3", "FT.CREATE later SCHEMA n NUMERIC")
    after = show_time(now_ms())
    wait_archived([source])
    assert respkv("restore", pair[2], "--at", before, "--yes", "-p", source.port) == 0
    assert "this drops the search indexes of database 3: later" in capsys.readouterr().out
    assert (indexes_of(source), run(source, "BF.MEXISTS seen a c")) == (FILLED, [1, 0])
    assert respkv("restore", pair[2], "--at", after, "--yes", "-p", source.port) == 0
    assert (indexes_of(source), run(source, "BF.MEXISTS seen a c")) == ({(2, b"empty"): 0, (3, b"later"): 0}, [1, 1])


def test_an_import_copies_the_indexes_of_its_databases(source, target, capsys):
    url = f"redis://{HOST}:{source.port}"
    assert respkv("import", url, "--match", "*", "-p", target.port) == 0
    assert indexes_of(target) == {}
    assert respkv("import", url, "-p", target.port) == 0
    assert "2 search indexes copied" in capsys.readouterr().out
    assert respkv("import", f"{url}/0", "--into", 1, "--prefix", "old:", "-p", target.port) == 0
    assert indexes_of(target) == FILLED | {(1, b"old:shop"): 1}
    run(source, "ACL SETUSER reader on >x ~* +@all -@search")
    assert respkv("import", f"redis://reader:x@{HOST}:{source.port}", "-p", target.port) == 1
    assert "not copied: search indexes, if any: " in capsys.readouterr().out


def test_followed_indexes_are_created_replaced_and_dropped(source, target, monkeypatch):
    """`--follow` refuses respkv as its source, and no Redis of the tests has search. So its steps are called here."""
    indexes, tally = Indexes(RedisNode(Address(HOST, target.port)), TERMINAL, prefix=b""), Tally("copied")

    def copy():
        return indexes.copy(RedisNode(Address(HOST, source.port)), None, tally)

    run(target, "FT.CREATE own SCHEMA n NUMERIC")
    assert (copy(), copy()) == ([b"shop", b"empty"], [])
    run(target, "FT.DROPINDEX shop")
    assert copy() == [b"shop"]
    run(target, "FT.DROPINDEX shop", "FT.CREATE shop SCHEMA other TAG")
    assert (copy(), indexes.surplus(range(16), tally), indexes.surplus([2], tally)) == ([b"shop"], [(0, b"own")], [])
    run(source, "FT.DROPINDEX shop", "FT.CREATE shop SCHEMA tag TEXT", "SELECT 2", "FT.DROPINDEX empty")
    assert (copy(), tally.failed_count) == ([b"empty", b"shop"], 0)
    assert b"TEXT" in run(target, "FT.INFO shop")[7][0]
    monkeypatch.setattr(redis_indexes, "words_in", lambda *_, **__: int("unreadable"))
    assert (copy(), tally.failed_count) == ([], 1)
    assert indexes_of(target).keys() == {(0, b"own"), (0, b"shop")}


@pytest.mark.parametrize("way", ["moment", "scan", "archive", "import"])
def test_aliases_and_added_fields_are_carried(pair, source, target, tmp_path, monkeypatch, way):
    if way == "archive":
        wait_archived([source])
    run(source, "HSET item:1 price 3", "FT.ALTER shop SCHEMA ADD price NUMERIC", "FT.ALIASADD live shop")
    run(source, "FT.CREATE lean PREFIX 1 lean: NOOFFSETS NOFREQS SKIPINITIALSCAN SCHEMA t TEXT", "HSET lean:1 t tea")
    run(target, "FT.CREATE lean PREFIX 1 lean: SKIPINITIALSCAN SCHEMA t TEXT")
    run(target, "FT.CREATE own SCHEMA n NUMERIC", "FT.ALIASADD shop own", "FT.ALIASADD live own")
    if way == "import":
        command = ["import", f"redis://{HOST}:{source.port}"]
    elif way == "archive":
        command = ["restore", pair[2], "--at", show_time(now_ms()), "--yes"]
        run(source, "FT.ALIASDEL live")
        wait_archived([source])
    else:
        command = ["restore", tmp_path / "dump.rdb"]
        with monkeypatch.context() as patch:
            if way == "scan":
                forbid_moments(pair[0], patch)
            assert respkv("backup", command[1], "-p", source.port) == 0
    assert respkv(*command, "-p", target.port) == 0
    assert run(target, "FT.SEARCH live * NOCONTENT FILTER price 3 3") == [1, b"item:1"]
    assert run(target, "FT.ALIASLIST shop") == [b"live"]
    assert run(target, "FT.INFO lean")[3] == [b"NOFREQS", b"NOOFFSETS", b"SKIPINITIALSCAN", b"NOHL"]
    assert run(target, "FT.SEARCH lean tea NOCONTENT") == [1, b"lean:1"]


def test_an_import_carries_newer_options_and_replaces_an_index_in_another_language(source, target):
    schema = "SCHEMA t TEXT at GEO v VECTOR SVS-VAMANA 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    run(source, f"FT.CREATE new LANGUAGE german SKIPINITIALSCAN {schema}", "HSET town t katzen at 10,50")
    run(target, f"FT.CREATE new {schema}", "HSET early t hunde")
    assert respkv("import", f"redis://{HOST}:{source.port}", "-p", target.port) == 0
    assert run(target, "FT.SEARCH new katz NOCONTENT GEOFILTER at 10 50 1 km") == [1, b"town"]
    # A copied index also covers the keys that have arrived before it.
    assert run(target, "FT.SEARCH new hund NOCONTENT") == [1, b"early"]
    assert b"german" in run(target, "FT.INFO new")[5]
    assert b"SVS-VAMANA" in run(target, "FT.INFO new")[7][2]


def test_followed_aliases_move_and_end_and_those_of_the_cluster_stay(source, target, capsys):
    indexes, tally = Indexes(RedisNode(Address(HOST, target.port)), TERMINAL, prefix=b""), Tally("copied")

    def copied(*lines):
        run(source, *lines)
        indexes.copy(RedisNode(Address(HOST, source.port)), None, tally)
        assert tally.failed_count == 0
        return {name: run(target, f"FT.ALIASLIST {name.decode()}") for name in run(target, "FT._LIST")}

    assert copied("FT.ALIASADD a shop", "FT.ALIASADD b shop") == {b"shop": [b"a", b"b"]}
    run(target, "FT.ALIASADD own shop")
    changes = ("FT.CREATE two SCHEMA t TAG", "FT.ALIASUPDATE a two", "FT.ALIASDEL b", "FT.ALTER shop SCHEMA ADD u TAG")
    assert copied(*changes) == {b"shop": [b"own"], b"two": [b"a"]}
    assert copied("FT.DROPINDEX shop", "FT.ALIASADD shop two") == {b"two": [b"a", b"shop"]}
    run(source, "ACL SETUSER blind on >x ~* +@all -ft.aliaslist")
    assert respkv("import", f"redis://blind:x@{HOST}:{source.port}", "-p", target.port) == 1
    assert "+ft.aliaslist" in capsys.readouterr().out


def test_a_large_filter_is_imported_and_restored_whole(source, target, tmp_path):
    run(
        source,
        "BF.RESERVE seen 0.001 3000000",
        *[f"BF.MADD seen {' '.join(map(str, range(at, 6000, 3)))}" for at in range(3)],
    )
    run(source, "EXPIRE seen 9000")
    payload, path = run(source, "DUMP seen"), tmp_path / "dump.rdb"
    assert respkv("backup", path, "-p", source.port) == 0
    for command in (("import", f"redis://{HOST}:{source.port}"), ("restore", path)):
        run(target, "FLUSHALL")
        assert respkv(*command, "-p", target.port) == 0
        assert run(target, "DUMP seen") == payload
        assert run(target, "TTL seen") > 8000
